//! Random programs: a queue, one client operation per step, and the disturbances around it.
//!
//! Latency must not change a program's result. A step therefore lasts a minute, and each kind of
//! timer fires in its own part of that minute, further from the others than a failover takes.

use bytes::Bytes;
use warren_history::Rng;
use warren_message::GroupKey;
use warren_queue::{DeadLetter, DedupCache, FORMAT_3, Overflow, Priorities, QueueDedup, Retry, Rules};

/// The length of a step, in milliseconds. Its operation starts at 0.
pub(super) const STEP: u64 = 60_000;
/// When messages expire within a step.
const MESSAGES_EXPIRE: u64 = 15_000;
/// When the first and all later retry pauses end within a step.
const PAUSES_END: [u64; 2] = [28_000, 36_000];
/// When the queue expires within a step.
const QUEUE_EXPIRES: u64 = 44_000;

/// The node of each client.
pub(super) const NODE_OF: [usize; 4] = [0, 0, 1, 2];
/// The only node that crashes. Its client acknowledges each message at once.
pub(super) const VICTIM: usize = 2;
/// The client on [`VICTIM`].
pub(super) const VICTIM_CLIENT: usize = 3;

#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) seed: u64,
    pub(super) queue: Declaration,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone)]
pub(super) struct Declaration {
    pub(super) auto_delete: bool,
    /// Consumers have equal priorities, so they take turns.
    pub(super) rotates: bool,
    pub(super) rules: Rules,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) operation: Operation,
    /// Each with its time in microseconds after the operation; a negative time is before it.
    pub(super) disturbances: Vec<(i64, Disturbance)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Content {
    pub(super) size: usize,
    pub(super) priority: Option<u8>,
    pub(super) ttl: Option<u64>,
    pub(super) key: Option<i64>,
    pub(super) group: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    Ack,
    Requeue,
    Reject,
}

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Publish {
        client: usize,
        messages: Vec<Content>,
    },
    Consume {
        client: usize,
        prefetch: u32,
        no_ack: bool,
        priority: i32,
        /// The consumer selects the messages whose number is a multiple of this.
        divisor: Option<u64>,
    },
    Cancel {
        client: usize,
    },
    /// Limits the client's consumer by credit.
    Flow {
        client: usize,
        credit: u32,
        drain: bool,
    },
    /// Answers the client's oldest messages, at most this many.
    Answer {
        client: usize,
        messages: usize,
        verdict: Verdict,
    },
    Get {
        client: usize,
    },
    Count {
        client: usize,
    },
    Purge {
        client: usize,
    },
    CloseChannel {
        client: usize,
    },
    /// The client on [`VICTIM`] leaves: by closing its channel, or with its node if disturbed.
    Disconnect,
    Policy(Setting),
    /// The dead-letter target starts or stops refusing messages.
    TargetFull(bool),
    Wait,
}

/// A rule that a policy can change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Setting {
    MessageTtl(Option<u64>),
    Expires(Option<u64>),
    MaxLength(Option<u64>),
    MaxBytes(Option<u64>),
    Overflow(Overflow),
    DeadLetter(bool),
    DeliveryLimit(Option<u32>),
    Retry(Option<u64>),
    Groups(bool),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Disturbance {
    /// A planned handover to this node.
    Handover(usize),
    /// [`VICTIM`] crashes and restarts after this many milliseconds. Skipped while it has a consumer.
    Crash(u64),
    /// The link between this node and the next one breaks for a moment.
    BreakLink(usize),
}

impl std::fmt::Debug for Declaration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rules = format!("{:?}", self.rules);
        let plain = format!("{:?}", Rules::default());
        let plain: Vec<&str> = plain.split(", ").collect();
        let changed: Vec<&str> = rules.split(", ").filter(|field| !plain.contains(field)).collect();
        write!(f, "auto_delete: {}, rotates: {}, {}", self.auto_delete, self.rotates, changed.join(", "))
    }
}

fn message_ttl(rng: &mut Rng) -> u64 {
    rng.below(5) * STEP + MESSAGES_EXPIRE
}

impl Setting {
    const KINDS: u64 = 8;

    fn any(kind: u64, is_set: bool, rng: &mut Rng) -> Self {
        let overflows = [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDeadLetter];
        match kind {
            0 => Self::MessageTtl(is_set.then(|| message_ttl(rng))),
            1 => Self::Expires(is_set.then(|| rng.between(1, 5) * STEP + QUEUE_EXPIRES)),
            2 => Self::MaxLength(is_set.then(|| rng.below(8))),
            3 => Self::MaxBytes(is_set.then(|| rng.between(50, 6_000))),
            4 => Self::Overflow(rng.pick(&overflows).filter(|_| is_set).unwrap_or_default()),
            5 => Self::DeadLetter(is_set),
            6 => Self::DeliveryLimit(is_set.then(|| rng.below(3) as u32)),
            _ => Self::Retry(is_set.then(|| rng.below(3))),
        }
    }

    pub(super) fn apply(self, rules: &mut Rules) {
        match self {
            Self::MessageTtl(ttl) => rules.message_ttl = ttl,
            Self::Expires(expires) => rules.expires = expires,
            Self::MaxLength(max) => rules.max_length = max,
            Self::MaxBytes(max) => rules.max_bytes = max,
            Self::Overflow(overflow) => rules.overflow = overflow,
            Self::DeadLetter(is_set) => {
                let to = DeadLetter { exchange: Bytes::from_static(b"dlx"), routing_key: None, at_least_once: false };
                rules.dead_letter = is_set.then_some(to);
            }
            Self::DeliveryLimit(limit) => rules.delivery_limit = limit,
            Self::Groups(is_set) => rules.groups = is_set.then_some(GroupKey::Id.into()),
            // Pauses of different policies end at different times, so that they do not race.
            Self::Retry(steps) => {
                rules.retry = steps.map(|steps| Retry {
                    min: steps * (STEP + 1) + PAUSES_END[0],
                    max: Some(steps * (STEP + 1) + PAUSES_END[1]),
                    multiplier: Some(2),
                });
            }
        }
    }
}

impl Declaration {
    fn any(rng: &mut Rng) -> Self {
        let mut rules = Rules { counted: true, cluster_version: FORMAT_3, ..Rules::default() };
        for kind in 0..Setting::KINDS {
            Setting::any(kind, rng.percent(if kind == 4 || kind == 5 { 50 } else { 25 }), rng).apply(&mut rules);
        }
        rules.single_active = rng.percent(25);
        if rng.percent(25) {
            rules.priorities = Priorities::UpTo(rng.between(1, 3) as u8);
        } else if rng.percent(40) {
            rules.priorities = Priorities::NormalAndHigh;
            rules.is_quorum = true;
            rules.max_returns_in_place = Some(rng.below(2) as u32);
        }
        if rng.percent(25) {
            let releases_keys = rng.percent(50);
            let window = if releases_keys { 1_000 * STEP } else { message_ttl(rng) };
            rules.deduplicate = Some(QueueDedup { cache: DedupCache { window, values: 1_000 }, releases_keys });
        }
        Self { auto_delete: rng.percent(15), rotates: !rules.single_active && rng.percent(20), rules }
    }
}

impl Content {
    fn any(rng: &mut Rng) -> Self {
        let size = rng.pick(&[10, 10, 100, 1_000, 20_000]).unwrap_or(0);
        Self {
            size: rng.between(size / 2, size) as usize,
            priority: rng.percent(70).then(|| rng.below(7) as u8),
            ttl: rng.percent(10).then(|| message_ttl(rng)),
            key: rng.percent(70).then(|| rng.below(8) as i64),
            group: None,
        }
    }
}

impl Operation {
    fn any(queue: &Declaration, rng: &mut Rng) -> Self {
        let client = rng.below(VICTIM_CLIENT as u64) as usize;
        match rng.below(100) {
            0..25 => Self::Publish { client, messages: (0..rng.between(1, 5)).map(|_| Content::any(rng)).collect() },
            25..38 => {
                let client = if rng.percent(20) { VICTIM_CLIENT } else { client };
                let priority = if queue.rules.single_active { rng.below(2) as i32 } else { (client as i32 + 2) % 4 };
                let priority = if queue.rotates { 0 } else { priority };
                let prefetch = if client == VICTIM_CLIENT { 0 } else { rng.pick(&[0, 1, 1, 2, 3]).unwrap_or(0) };
                Self::Consume { client, prefetch, no_ack: rng.percent(10), priority, divisor: None }
            }
            38..44 => Self::Cancel { client },
            44..48 => Self::Flow { client, credit: rng.below(5) as u32, drain: rng.percent(30) },
            48..68 => {
                let verdict = [Verdict::Ack, Verdict::Requeue, Verdict::Requeue, Verdict::Reject];
                let verdict = rng.pick(&verdict).unwrap_or(Verdict::Ack);
                let messages = rng.between(1, 3) as usize;
                // If one of several returned messages is dead, a newer one races with the others for its place.
                Self::Answer {
                    client,
                    messages: if matches!(verdict, Verdict::Requeue) { 1 } else { messages },
                    verdict,
                }
            }
            68..76 => Self::Get { client },
            76..78 => Self::Count { client },
            78..80 => Self::Purge { client },
            80..84 => Self::CloseChannel { client },
            84..88 => Self::Disconnect,
            88..94 => Self::Policy(Setting::any(rng.below(Setting::KINDS), rng.percent(65), rng)),
            94..97 => Self::TargetFull(rng.percent(60)),
            _ => Self::Wait,
        }
    }
}

/// Disturbances around the operation, around a timer, or between them.
fn disturbances(Declaration { rules, rotates, .. }: &Declaration, rng: &mut Rng) -> Vec<(i64, Disturbance)> {
    let timers = [0, 0, 0, 0, 8_000, MESSAGES_EXPIRE, PAUSES_END[0], PAUSES_END[1], QUEUE_EXPIRES];
    // Which of several equal consumers gets a message in flight depends on timing even without a failover.
    let timers = if *rotates { &timers[4..5] } else { &timers[..] };
    let spread = rng.pick(&[1_000, 5_000, 50_000, 500_000]).unwrap_or(0);
    let at = (rng.pick(timers).unwrap_or(0) * 1_000 + rng.below(2 * spread)) as i64 - spread as i64;
    let crash = Disturbance::Crash(rng.pick(&[5, 200, 2_000]).unwrap_or(0));
    match rng.below(100) {
        0..25 => vec![(at, Disturbance::Handover(rng.below(3) as usize))],
        25..50 => vec![(at - 400_000, Disturbance::Handover(VICTIM)), (at, crash)],
        50..60 => vec![(at, crash)],
        // An unreachable consumer does not keep the active one from getting messages.
        60..70 if rules.single_active && rules.is_quorum => vec![(at, Disturbance::Handover(rng.below(3) as usize))],
        // While a link is down, other consumers get the messages, so this happens when none arrive.
        60..70 => vec![(8_000_000, Disturbance::BreakLink(rng.below(3) as usize))],
        _ => Vec::new(),
    }
}

impl Program {
    pub(super) fn of(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let queue = Declaration::any(&mut rng);
        let step =
            |_| Step { operation: Operation::any(&queue, &mut rng), disturbances: disturbances(&queue, &mut rng) };
        let steps = (0..30).map(step).collect();
        let mut program = Self { seed, queue, steps };
        if seed % 6 == 5 {
            program.add_groups(&mut rng);
        }
        if seed % 3 == 1 && !program.queue.rotates {
            program.add_selectors(&mut rng);
        }
        program
    }

    /// Gives most consumers a selector.
    fn add_selectors(&mut self, rng: &mut Rng) {
        for Step { operation, .. } in &mut self.steps {
            if let Operation::Consume { divisor, .. } = operation {
                *divisor = rng.percent(70).then(|| rng.between(2, 4));
            }
        }
    }

    /// Puts most messages into groups. The commit of an acknowledgement unblocks a message, and races with the
    /// deliveries of other groups. Everything whose result depends on that race is removed: limits on consumers
    /// and on the queue, expiry of messages, and turns among consumers or priorities.
    fn add_groups(&mut self, rng: &mut Rng) {
        let Declaration { rules, rotates, .. } = &mut self.queue;
        rules.message_ttl = None;
        rules.max_length = None;
        rules.max_bytes = None;
        rules.groups = Some(GroupKey::Id.into());
        *rotates = false;
        rules.priorities = Priorities::UpTo(rules.priorities.max_strict());
        for Step { operation, .. } in &mut self.steps {
            match operation {
                Operation::Publish { messages, .. } => {
                    for message in messages {
                        message.ttl = None;
                        message.group = rng.percent(80).then(|| rng.below(3) as i64);
                    }
                }
                Operation::Consume { client, prefetch, priority, .. } => {
                    *prefetch = 0;
                    if !rules.single_active {
                        *priority = (*client as i32 + 2) % 4;
                    }
                }
                Operation::Flow { .. } => *operation = Operation::Wait,
                Operation::Policy(
                    setting @ (Setting::MessageTtl(_) | Setting::MaxLength(_) | Setting::MaxBytes(_)),
                ) => {
                    *setting = Setting::Groups(rng.percent(60));
                }
                _ => {}
            }
        }
    }

    /// All programs with one step, disturbance, message or rule less.
    pub(super) fn smaller(&self) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut smaller = self.clone();
            change(&mut smaller);
            all.push(smaller);
        };
        if self.steps.len() > 1 {
            add(&|it| it.steps.truncate(it.steps.len() / 2));
        }
        for (at, step) in self.steps.iter().enumerate().rev() {
            add(&|it| drop(it.steps.remove(at)));
            if !step.disturbances.is_empty() {
                add(&|it| it.steps[at].disturbances.clear());
            }
            if matches!(&step.operation, Operation::Publish { messages, .. } if messages.len() > 1) {
                add(&|it| {
                    if let Operation::Publish { messages, .. } = &mut it.steps[at].operation {
                        messages.pop();
                    }
                });
            }
        }
        for kind in 0..Setting::KINDS {
            let mut rules = self.queue.rules.clone();
            Setting::any(kind, false, &mut Rng::new(0)).apply(&mut rules);
            if rules != self.queue.rules {
                add(&|it| it.queue.rules = rules.clone());
            }
        }
        all
    }
}
