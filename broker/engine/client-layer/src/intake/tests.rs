//! Drives intakes with simulated clients, whose messages have no announced size.

use std::task::Waker;

use warren_memory::Budget;

use super::*;

const MIB: usize = 1 << 20;

/// The pool for publishes has 8 MiB.
fn pools() -> InputPools {
    InputPools::new(&Budget::new(64 * MIB))
}

#[derive(Default)]
struct Client {
    intake: Intake,
    load: Load,
}

impl Client {
    fn holding(pools: &InputPools, load: Load) -> Self {
        let mut client = Self { load, ..Self::default() };
        client.settle(pools);
        client
    }

    fn settle(&mut self, pools: &InputPools) {
        self.intake.settle(pools, self.load, &mut BytesMut::new());
    }

    /// Reads up to this many bytes of an incomplete message, and returns how many were admitted.
    fn read(&mut self, pools: &InputPools, available: usize) -> usize {
        let cx = &mut Context::from_waker(Waker::noop());
        self.intake.poll_request(cx, pools);
        let bytes = self.intake.admit(cx, pools).map_or(0, |read| read.max_bytes.min(available));
        self.intake.on_read(bytes, 0);
        self.load.incomplete += bytes;
        self.settle(pools);
        bytes
    }

    /// Reads until the message has this size or the client has to wait. Returns whether the message is complete.
    fn read_to(&mut self, pools: &InputPools, size: usize) -> bool {
        while self.load.incomplete < size && self.read(pools, size - self.load.incomplete) > 0 {}
        self.load.incomplete == size
    }

    fn check_for(&mut self, pools: &InputPools, time: Duration, depends_on_client: bool) -> Result<(), Stalled> {
        (0..time.as_millis() / PRESSURE_CHECK.as_millis()).try_for_each(|_| {
            self.read(pools, 0);
            self.intake.check(pools, depends_on_client)
        })
    }
}

#[test]
fn concurrent_messages_of_any_size_complete_within_a_bound() {
    for size in [40 << 10, MIB, 3 * MIB, 20 * MIB] {
        let pools = pools();
        let mut clients: Vec<Client> = (0..40).map(|_| Client::default()).collect();
        let bound = pools.publishes.limit() + pools.credit() + size + clients.len() * 2 * ALLOWANCE;
        let mut idle_rounds = 0;
        while !clients.is_empty() {
            idle_rounds += 1;
            for client in clients.iter_mut().filter(|client| client.load.unconfirmed == 0) {
                if client.read(&pools, size - client.load.incomplete) > 0 {
                    idle_rounds = 0;
                }
                if client.load.incomplete == size {
                    client.load = Load { unconfirmed: size, ..Load::default() };
                    client.settle(&pools);
                }
            }
            let held: usize = clients.iter().map(|client| client.load.incomplete + client.load.unconfirmed).sum();
            assert!(held <= bound, "{held} bytes for messages of {size}");
            assert!(idle_rounds < 10, "deadlock with messages of {size} bytes");
            // The queues confirm as late as possible.
            clients.retain(|client| idle_rounds < 3 || client.load.unconfirmed == 0);
        }
        assert_eq!(pools.publishes.used(), 0);
    }
}

#[test]
fn light_traffic_passes_a_full_pool() {
    let pools = pools();
    let _full = pools.publishes.charge(100 * MIB);
    let mut client = Client::holding(&pools, Load { unconfirmed: ALLOWANCE - 1, ..Load::default() });
    assert!(client.read_to(&pools, ALLOWANCE) && !client.intake.is_waiting());
    assert!(!client.read_to(&pools, ALLOWANCE + 1) && client.intake.is_waiting());
}

#[test]
fn publishes_for_an_unavailable_queue_leave_room_for_others() {
    let pools = pools();
    let mut stuck = Client::default();
    while stuck.read_to(&pools, 1000) {
        stuck.load = Load { unconfirmed: stuck.load.unconfirmed + 1000, ..Load::default() };
        stuck.settle(&pools);
        assert!(stuck.load.unconfirmed < 5 * MIB);
    }
    assert!(Client::default().read_to(&pools, 2 * MIB));
}

#[test]
fn a_slow_client_loses_its_credit() {
    let pools = pools();
    let _others = pools.publishes.charge(7 * MIB);
    let [mut slow, mut fast] = <[Client; 2]>::default();
    assert!(slow.read_to(&pools, 2 * ALLOWANCE));
    assert!(!fast.read_to(&pools, MIB));
    slow.check_for(&pools, Duration::from_secs(1), true).unwrap();
    assert!(fast.read_to(&pools, MIB));
}

#[test]
fn a_client_is_stalled_only_by_its_own_fault_and_while_others_wait() {
    let pools = pools();
    let [mut holder, mut waiter] = <[Client; 2]>::default();
    assert!(holder.read_to(&pools, 11 * MIB));
    holder.check_for(&pools, 3 * STALL_TIMEOUT, true).unwrap();
    assert!(!waiter.read_to(&pools, MIB));
    holder.check_for(&pools, 3 * STALL_TIMEOUT, false).unwrap();
    let mut begun = Client::holding(&pools, Load { incomplete: MIB, ..Load::default() });
    begun.check_for(&pools, 3 * STALL_TIMEOUT, true).unwrap();
    assert_eq!(holder.check_for(&pools, STALL_TIMEOUT, true), Err(Stalled));
    drop(holder);
    assert!(waiter.read_to(&pools, MIB));
}

#[test]
fn a_large_read_buffer_is_charged_and_given_up_under_pressure() {
    let pools = pools();
    let mut intake = Intake::default();
    let mut buffer = BytesMut::with_capacity(MIB);
    buffer.extend_from_slice(b"rest");
    intake.on_read(buffer.len(), buffer.capacity());
    let load = Load { incomplete: buffer.len(), ..Load::default() };
    intake.settle(&pools, load, &mut buffer);
    assert_eq!(pools.publishes.used(), MIB - ALLOWANCE);
    let others = pools.publishes.charge(4 * MIB);
    intake.settle(&pools, load, &mut buffer);
    assert_eq!(pools.publishes.used(), others.bytes());
    assert!(buffer == b"rest"[..] && buffer.capacity() < ALLOWANCE);
}

#[test]
fn overdue_publishes_make_room_for_others_up_to_a_limit() {
    let pools = pools();
    let mut stuck = Vec::new();
    for makes_room in [true, true, false] {
        let mut holder = Client::holding(&pools, Load { unconfirmed: 9 * MIB, ..Load::default() });
        let mut waiter = Client::default();
        assert!(!waiter.read_to(&pools, MIB));
        holder.check_for(&pools, OVERDUE_AFTER, false).unwrap();
        assert_eq!(waiter.read_to(&pools, MIB), makes_room);
        assert_eq!(holder.read(&pools, 1), 0);
        stuck.push(holder);
    }
    for client in &mut stuck {
        client.load = Load::default();
        client.settle(&pools);
        assert_eq!(client.read(&pools, 1), 1);
    }
    assert_eq!(pools.overdue.used(), 0);
}
