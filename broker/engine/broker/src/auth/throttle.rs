//! Login throttling: limits how many different passwords a client address may try.
//!
//! Three rules keep the limit from being bypassed:
//!
//! - An attempt is charged before its password is checked, and refunded if the password is correct. A client that
//!   disconnects when the answer does not come immediately has already been charged.
//! - Each password is charged once per address and user. Clients that log in concurrently, or that retry an outdated
//!   password, do not use up the budget of other clients at their address.
//! - A throttled address can only repeat a login that has succeeded from that same address. This comparison is rate
//!   limited too, because an attacker may share the address.
//!
//! No limit applies to a user across addresses, so an attacker cannot lock a user out from another address.

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

/// Failed passwords of one user from one address.
const PER_USER: Limit = Limit { burst: 10, interval: Duration::from_secs(10) };
/// Failed passwords of all users from one address.
const PER_ADDRESS: Limit = Limit { burst: 100, interval: Duration::from_secs(1) };
/// Replaces [`PER_ADDRESS`] for a user without a recent failure from the address. The larger burst lets
/// valid users in while many stale accounts retry behind the same proxy.
const PER_ADDRESS_FIRST_ATTEMPT: Limit = Limit { burst: 1000, ..PER_ADDRESS };
/// Passwords from a throttled address that are compared with the user's last login from there.
const WHILE_THROTTLED: Limit = Limit { burst: 100, interval: Duration::from_secs(1) };

/// How long the result for a password is cached after its last use.
const CACHE_TTL: Duration = Duration::from_secs(60 * 60);
/// The maximum number of entries in each table.
const MAX_ENTRIES: usize = 16_384;

/// A keyed hash. The tables hold neither passwords nor names of a length that clients choose.
type Fingerprint = u128;

/// The fingerprints of one login attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    address: Fingerprint,
    /// Address and user.
    account: Fingerprint,
    /// User, stored hash and password.
    credentials: Fingerprint,
    /// Address and credentials.
    attempt: Fingerprint,
}

/// How to answer a login attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The password is known to be correct.
    Accept,
    /// The password is known to be wrong.
    Reject,
    /// The address must wait this long.
    Throttle(Duration),
    /// The attempt is charged: check the password and call [`Throttle::record`].
    Verify,
}

/// Rate limits and cached results of the password logins on one node.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    hashers: [RandomState; 2],
    tables: Mutex<Tables>,
}

#[derive(Debug, Default)]
struct Tables {
    /// By address and by account.
    failures: Buckets,
    /// By account, for [`WHILE_THROTTLED`].
    comparisons: Buckets,
    /// Attempts that are charged to `failures`.
    charged: Expiring<Charged>,
    /// Attempts that are charged to `comparisons`.
    compared: Expiring<()>,
    /// Correct credentials. They save the hashing when many addresses log in as one user.
    correct: Expiring<()>,
    /// The credentials of each account's last login.
    logins: Expiring<Fingerprint>,
    /// Whether credentials match their stored hash. Only [`Throttle::admit`]ted attempts use it.
    hashed: Expiring<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Charged {
    Pending,
    Wrong,
}

impl Throttle {
    /// The fingerprints of an attempt. `hash` is the stored hash, so a password change invalidates
    /// cached results.
    pub(crate) fn keys(&self, from: IpAddr, user: &str, hash: &str, password: &[u8]) -> Keys {
        let address = self.fingerprint(("address", network(from)));
        let credentials = self.fingerprint(("credentials", user, hash, password));
        let account = self.fingerprint(("account", address, user));
        Keys { address, account, credentials, attempt: self.fingerprint(("attempt", address, credentials)) }
    }

    fn fingerprint(&self, value: impl Hash) -> Fingerprint {
        self.hashers.iter().fold(0, |sum, hasher| sum << 64 | u128::from(hasher.hash_one(&value)))
    }

    /// Decides how to answer an attempt. Calling it again for the same attempt charges nothing more.
    pub(crate) fn decide(&self, keys: Keys, now: Instant) -> Decision {
        let mut tables = self.tables.lock();
        let charged = tables.charged.touch(keys.attempt, now);
        if charged == Some(Charged::Wrong) {
            return Decision::Reject;
        }
        let wait = if charged.is_some() { Duration::ZERO } else { tables.wait(keys, now) };
        if !wait.is_zero() {
            return if tables.repeats_login(keys, now) { Decision::Accept } else { Decision::Throttle(wait) };
        }
        if tables.correct.get(keys.credentials, now).is_some() {
            tables.accept(keys, now);
            return Decision::Accept;
        }
        if charged.is_none() {
            tables.charge(keys, now);
        }
        Decision::Verify
    }

    /// Like [`Throttle::decide`], for passwords whose validity can change while the stored hash does not: applies the
    /// limits and ignores cached results. Returns how long the address must wait, if it must.
    pub(crate) fn admit(&self, keys: Keys, now: Instant) -> Result<(), Duration> {
        let mut tables = self.tables.lock();
        if tables.charged.touch(keys.attempt, now).is_some() {
            return Ok(());
        }
        match tables.wait(keys, now) {
            Duration::ZERO => tables.charge(keys, now),
            _ if tables.repeats_login(keys, now) => {}
            wait => return Err(wait),
        }
        Ok(())
    }

    /// The result that [`Throttle::set_hashed`] has stored.
    pub(crate) fn hashed(&self, keys: Keys, now: Instant) -> Option<bool> {
        self.tables.lock().hashed.touch(keys.credentials, now)
    }

    /// Caches whether a password matches the stored hash, without affecting the limits.
    pub(crate) fn set_hashed(&self, keys: Keys, matches: bool, now: Instant) {
        self.tables.lock().hashed.insert(keys.credentials, matches, now + CACHE_TTL, now);
    }

    /// Records the result of a password check.
    pub(crate) fn record(&self, keys: Keys, is_correct: bool, now: Instant) {
        let mut tables = self.tables.lock();
        if is_correct {
            tables.accept(keys, now);
        } else {
            tables.charged.insert(keys.attempt, Charged::Wrong, now + CACHE_TTL, now);
        }
    }
}

impl Tables {
    /// How long the address must wait before it may try a new password for the user.
    fn wait(&self, keys: Keys, now: Instant) -> Duration {
        let account = self.failures.debt(keys.account, now);
        let address = self.failures.debt(keys.address, now);
        // Once the account's debt has run out, the next attempt is a first attempt again.
        let shared = PER_ADDRESS.wait(address).min(account);
        PER_USER.wait(account).max(shared).max(PER_ADDRESS_FIRST_ATTEMPT.wait(address))
    }

    /// Whether a throttled attempt repeats the account's last login, within [`WHILE_THROTTLED`].
    fn repeats_login(&mut self, keys: Keys, now: Instant) -> bool {
        let Some(last) = self.logins.get(keys.account, now) else { return false };
        if !WHILE_THROTTLED.wait(self.comparisons.debt(keys.account, now)).is_zero() {
            return false;
        }
        if last == keys.credentials {
            self.accept(keys, now);
            return true;
        }
        if self.compared.touch(keys.attempt, now).is_none() {
            self.compared.insert(keys.attempt, (), now + CACHE_TTL, now);
            self.comparisons.charge(keys.account, WHILE_THROTTLED, now);
        }
        false
    }

    fn charge(&mut self, keys: Keys, now: Instant) {
        self.charged.insert(keys.attempt, Charged::Pending, now + CACHE_TTL, now);
        self.failures.charge(keys.account, PER_USER, now);
        self.failures.charge(keys.address, PER_ADDRESS, now);
    }

    fn accept(&mut self, keys: Keys, now: Instant) {
        if self.charged.0.remove(&keys.attempt).is_some() {
            self.failures.refund(keys.account, PER_USER, now);
            self.failures.refund(keys.address, PER_ADDRESS, now);
        }
        self.correct.insert(keys.credentials, (), now + CACHE_TTL, now);
        self.logins.insert(keys.account, keys.credentials, now + CACHE_TTL, now);
    }
}

/// A rate limit: `burst` attempts immediately, then one per `interval`.
#[derive(Clone, Copy)]
struct Limit {
    burst: u32,
    interval: Duration,
}

impl Limit {
    /// How long a bucket with this debt blocks the next attempt.
    fn wait(self, debt: Duration) -> Duration {
        debt.saturating_sub(self.interval * (self.burst - 1))
    }
}

/// Leaky buckets. A bucket is stored as the time at which it is empty, so the fullest are evicted last.
#[derive(Debug, Default)]
struct Buckets(Expiring<()>);

impl Buckets {
    /// The time until the bucket is empty.
    fn debt(&self, key: Fingerprint, now: Instant) -> Duration {
        self.0.0.get(&key).map_or(Duration::ZERO, |(empty_at, ())| empty_at.saturating_duration_since(now))
    }

    fn charge(&mut self, key: Fingerprint, limit: Limit, now: Instant) {
        self.0.insert(key, (), now + self.debt(key, now) + limit.interval, now);
    }

    fn refund(&mut self, key: Fingerprint, limit: Limit, now: Instant) {
        self.0.insert(key, (), now + self.debt(key, now).saturating_sub(limit.interval), now);
    }
}

/// A map of at most [`MAX_ENTRIES`] entries, each with an expiry time.
#[derive(Debug)]
struct Expiring<V>(FxHashMap<Fingerprint, (Instant, V)>);

impl<V> Default for Expiring<V> {
    fn default() -> Self {
        Self(FxHashMap::default())
    }
}

impl<V: Copy> Expiring<V> {
    fn get(&self, key: Fingerprint, now: Instant) -> Option<V> {
        self.0.get(&key).filter(|(expiry, _)| *expiry > now).map(|(_, value)| *value)
    }

    /// Returns a value and keeps it for another [`CACHE_TTL`].
    fn touch(&mut self, key: Fingerprint, now: Instant) -> Option<V> {
        let value = self.get(key, now)?;
        self.insert(key, value, now + CACHE_TTL, now);
        Some(value)
    }

    fn insert(&mut self, key: Fingerprint, value: V, expiry: Instant, now: Instant) {
        if self.0.len() >= MAX_ENTRIES && !self.0.contains_key(&key) {
            // Evicting the eighth that expires first keeps a full table from being scanned on every insert.
            let mut order: Vec<_> = self.0.iter().map(|(key, (expiry, _))| (*expiry, *key)).collect();
            let cutoff = *order.select_nth_unstable(MAX_ENTRIES / 8).1;
            self.0.retain(|key, (expiry, _)| *expiry > now && (*expiry, *key) > cutoff);
        }
        self.0.insert(key, (expiry, value));
    }
}

/// The addresses that one client controls: an IPv4 address, or an IPv6 /64 network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Accept, Reject, Verify};
    use super::*;

    /// A throttle with a manual clock. Every user's password is `correct`.
    struct Node {
        throttle: Throttle,
        now: Instant,
    }

    impl Node {
        fn new() -> Self {
            Self { throttle: Throttle::default(), now: Instant::now() }
        }

        /// An attempt whose client disconnects before the password is checked.
        fn begin(&self, from: IpAddr, user: &str, password: &str) -> Decision {
            self.throttle.decide(self.throttle.keys(from, user, "hash", password.as_bytes()), self.now)
        }

        fn login(&self, from: IpAddr, user: &str, password: &str) -> Decision {
            if self.begin(from, user, password) == Verify {
                let keys = self.throttle.keys(from, user, "hash", password.as_bytes());
                self.throttle.record(keys, password == "correct", self.now);
            }
            self.begin(from, user, password)
        }

        /// Sends this many new wrong passwords, and returns how many of them were checked.
        fn guess(&self, from: IpAddr, user: &str, count: usize) -> usize {
            let password = |nth| format!("{nth} at {:?}", self.now);
            (0..count).filter(|nth| self.login(from, user, &password(*nth)) == Reject).count()
        }
    }

    fn address(nth: u32) -> IpAddr {
        IpAddr::from((nth + (10 << 24)).to_be_bytes())
    }

    fn is_throttled(decision: Decision) -> bool {
        matches!(decision, Decision::Throttle(_))
    }

    #[test]
    fn failures_throttle_one_user_at_one_address() {
        let mut node = Node::new();
        assert_eq!(node.guess(address(1), "boss", 50), 10);
        assert_eq!(node.login(address(1), "boss", "correct"), Decision::Throttle(Duration::from_secs(10)));
        assert_eq!(node.login(address(2), "boss", "correct"), Accept);
        assert_eq!(node.login(address(1), "other", "correct"), Accept);
        node.now += Duration::from_secs(35);
        assert_eq!(node.guess(address(1), "boss", 50), 3);

        let in_network = |last: u16| IpAddr::from([0xfd00, 0, 0, 1, last, 0, 0, last]);
        assert_eq!(node.guess(in_network(1), "boss", 50), 10);
        assert!(is_throttled(node.login(in_network(2), "boss", "correct")));
    }

    #[test]
    fn a_throttled_address_learns_nothing_from_other_addresses() {
        let node = Node::new();
        assert_eq!(node.login(address(1), "app", "correct"), Accept);
        assert_eq!(node.login(address(1), "app", "outdated"), Reject);
        node.guess(address(2), "app", 10);
        let answers = ["correct", "outdated", "new"].map(|password| node.login(address(2), "app", password));
        assert_eq!(answers, [Decision::Throttle(Duration::from_secs(10)); 3]);
    }

    #[test]
    fn an_attacker_who_shares_the_address_of_a_client_is_rate_limited_too() {
        let mut node = Node::new();
        assert_eq!(node.login(address(1), "app", "correct"), Accept);
        node.guess(address(1), "app", 50);
        for _ in 0..1000 {
            assert!(is_throttled(node.login(address(1), "app", "outdated")));
            assert_eq!(node.login(address(1), "app", "correct"), Accept);
        }
        node.guess(address(1), "app", 1000);
        assert!(is_throttled(node.login(address(1), "app", "correct")));
        node.now += Duration::from_secs(1);
        assert_eq!(node.login(address(1), "app", "correct"), Accept);
    }

    /// A cached password is answered faster than a wrong one, so the attacker need not wait.
    #[test]
    fn abandoned_attempts_are_charged() {
        let node = Node::new();
        assert_eq!(node.login(address(1), "app", "correct"), Accept);
        assert_eq!((0..100).filter(|nth| node.begin(address(2), "app", &nth.to_string()) == Verify).count(), 10);
        assert!(is_throttled(node.begin(address(2), "app", "correct")));
    }

    #[test]
    fn stale_accounts_do_not_lock_out_valid_users_at_their_address() {
        let node = Node::new();
        for nth in (0..900).cycle().take(5000) {
            assert_eq!(node.login(address(1), &format!("stale-{nth}"), "outdated"), Reject);
        }
        for nth in 0..2000 {
            assert_eq!(node.login(address(1), &format!("valid-{nth}"), "correct"), Accept);
        }
    }

    #[test]
    fn trying_many_users_is_rate_limited() {
        let mut node = Node::new();
        let spray = |node: &Node| (0..2000).map(|nth| node.guess(address(1), &nth.to_string(), 12)).collect::<Vec<_>>();
        let checked = spray(&node);
        assert_eq!((&checked[8..12], checked.iter().sum::<usize>()), (&[10, 10, 1, 1][..], 1000));
        node.now += Duration::from_secs(60);
        assert_eq!(spray(&node).iter().sum::<usize>(), 60);
    }

    #[test]
    fn tables_are_bounded_and_keep_the_fullest_buckets() {
        let node = Node::new();
        node.guess(address(0), "boss", 10);
        for nth in 1..20_000 {
            node.login(address(nth), "boss", "wrong");
            node.login(address(nth), &nth.to_string(), "correct");
        }
        assert!(is_throttled(node.login(address(0), "boss", "correct")));
        let tables = node.throttle.tables.lock();
        for length in [tables.failures.0.0.len(), tables.charged.0.len(), tables.correct.0.len(), tables.logins.0.len()]
        {
            assert!((MAX_ENTRIES / 4..=MAX_ENTRIES).contains(&length), "{length}");
        }
    }
}
