//! A model of the queues' leaders, without messages. A leader keeps the linked replicas in sync, hands over on request, and
//! serves once its predecessor's lease must have ended (§6.7).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_catalog::{Change, Command, DeclareQueue, Owner, Queue, State};
use warren_membership::{Observer, Timing, clock};
use warren_types::lease;
use warren_types::{Assignment, Epoch, Moment, Process, QueueId};

use crate::node::Node;

/// The queues that the first node declares.
pub(crate) const QUEUES: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const VHOST: &str = "/";

#[derive(Clone, Copy, Debug)]
struct Leadership {
    epoch: Epoch,
    serves_from: Moment,
}

/// The queues that one process leads, according to its applied catalog.
pub(crate) struct Leaderships {
    process: Process,
    led: Mutex<BTreeMap<QueueId, Leadership>>,
}

impl Leaderships {
    pub(crate) fn new(process: Process) -> Self {
        Self { process, led: Mutex::default() }
    }

    /// The queues whose messages the process would deliver now if it had a lease, by the clock of the current thread.
    pub(crate) fn served(&self) -> Vec<QueueId> {
        let now = clock::now();
        self.led.lock().iter().filter(|(_, led)| led.serves_from <= now).map(|(queue, _)| *queue).collect()
    }
}

impl Observer for Leaderships {
    fn reset(&self, state: &State) {
        let wait = lease::wait(clock::micros(Timing::default().lease)) + lease::wait(state.lease_extension().awaited);
        let mut led = self.led.lock();
        let before = std::mem::take(&mut *led);
        for (id, queue) in state.queues().filter(|(_, queue)| queue.assignment.leader == Some(self.process)) {
            let epoch = queue.assignment.epoch;
            let elected = Leadership { epoch, serves_from: clock::now().plus_micros(wait) };
            led.insert(id, before.get(&id).copied().filter(|known| known.epoch == epoch).unwrap_or(elected));
        }
    }

    fn applied(&self, state: &State, _: &[Change]) {
        self.reset(state);
    }
}

/// Proposes the changes that the node's queues need. A refused or lost one is computed again in the next round.
pub(crate) async fn run(node: Arc<Node>) {
    loop {
        for command in commands(&node) {
            let _ = node.membership.propose(command).await;
        }
        clock::tick(POLL_INTERVAL).await;
    }
}

fn commands(node: &Node) -> Vec<Command> {
    let process = node.membership.process();
    let live: Vec<Process> = node.membership.live().borrow().iter().copied().collect();
    let mut linked = node.surroundings.links.lock().working(node.host);
    linked.insert(process);
    let state = node.membership.state();
    let declared = state.queues().len();
    if node.host == 0 && declared < QUEUES {
        let declare = DeclareQueue::durable(VHOST, &format!("queue-{declared}"), Owner { process, connection: 1 });
        return vec![
            Command::PutVhost { name: VHOST.to_owned() },
            Command::DeclareQueue(DeclareQueue { live, ..declare }),
        ];
    }
    let led = state.queues().filter(|(_, queue)| queue.assignment.leader == Some(process));
    led.filter_map(|(id, queue)| command_for(&state, id, queue, &linked, &live)).collect()
}

fn command_for(
    state: &State,
    id: QueueId,
    queue: &Queue,
    linked: &BTreeSet<Process>,
    live: &[Process],
) -> Option<Command> {
    let Assignment { epoch, version, ref replicas, isr: ref current, .. } = *queue.assignment;
    if let Some(to) = queue.handover {
        return Some(Command::Handover {
            queue: id,
            epoch,
            version,
            to: Some(to),
            live: live.to_vec(),
            released: false,
        });
    }
    let avoided = state.avoided(queue);
    let may_join = |process: &&Process| live.contains(process) && !avoided.contains(process);
    let members = linked.iter().filter(|process| replicas.contains(&process.node));
    let isr: BTreeSet<_> =
        members.filter(|it| current.contains(&it.member()) || may_join(it)).map(|process| process.member()).collect();
    (isr != *current).then(|| Command::ChangeIsr { queue: id, epoch, version, isr, trailing: BTreeSet::new() })
}
