use super::*;

fn world(permissions: [&str; 3]) -> World {
    let mut world = World::of(1);
    world.ok(Command::PutUser { name: "bob".into(), password_hash: "$argon2id$x".into(), tags: Vec::new() });
    let [configure, write, read] = permissions.map(Pattern::new);
    let permissions = Permissions { configure, write, read };
    world.ok(Command::SetPermissions { user: "bob".into(), vhost: "/".into(), permissions });
    world
}

#[test]
fn permissions_match_anywhere_unless_they_are_anchored() {
    let state = world(["^mine-", "log", ""]).state;
    let cases = [
        (Verb::Configure, "mine-1", true),
        (Verb::Configure, "not mine-1", false),
        (Verb::Write, "a log of things", true),
        (Verb::Write, "", false),
        (Verb::Read, "anything", false),
        (Verb::Read, "", false),
    ];
    for (verb, name, expected) in cases {
        assert_eq!(state.may("bob", "/", verb, name), expected, "{verb:?} {name:?}");
    }
}

#[test]
fn the_default_exchange_is_amq_default_to_permissions() {
    let state = world(["", r"^amq\.default$", ""]).state;
    assert!(state.may("bob", "/", Verb::Write, ""));
    assert!(!state.may("bob", "/", Verb::Write, "amq.direct"));
}

#[test]
fn a_pattern_that_does_not_compile_matches_nothing() {
    let state = world(["(", ".*", ".*"]).state;
    assert!(!state.may("bob", "/", Verb::Configure, "("));
    assert!(Pattern::check("(").is_err() && Pattern::check(".*").is_ok());
}

#[test]
fn access_to_a_vhost_needs_permissions_in_it() {
    let mut world = world([".*"; 3]);
    world.ok(Command::PutVhost { name: "other".into() });
    assert!(world.state.may_enter("bob", "/") && !world.state.may_enter("bob", "other"));
    assert!(!world.state.may_enter("eve", "/") && !world.state.may("eve", "/", Verb::Read, "x"));
    world.ok(Command::ClearPermissions { user: "bob".into(), vhost: "/".into() });
    assert!(!world.state.may_enter("bob", "/") && !world.state.may("bob", "/", Verb::Read, "x"));
}

#[test]
fn permissions_survive_a_password_change_but_not_their_vhost() {
    let mut world = world([".*"; 3]);
    world.ok(Command::PutUser { name: "bob".into(), password_hash: "new".into(), tags: Vec::new() });
    assert_eq!(world.state.user("bob").unwrap().password_hash, "new");
    assert!(world.state.may_enter("bob", "/"));
    world.ok(Command::DeleteVhost { name: "/".into() });
    world.ok(Command::PutVhost { name: "/".into() });
    assert!(!world.state.may_enter("bob", "/"));
}

#[test]
fn unknown_users_and_vhosts_are_reported() {
    let mut world = World::of(1);
    assert_eq!(world.refused(Command::DeleteUser { name: "eve".into() }), "NOT_ALLOWED - user 'eve' not found");
    let clear = Command::ClearPermissions { user: "eve".into(), vhost: "nowhere".into() };
    assert_eq!(world.refused(clear), "NOT_ALLOWED - vhost nowhere not found");
}

#[test]
fn topic_permissions_apply_to_one_exchange_and_expand_variables() {
    let mut world = world([".*"; 3]);
    let permissions = TopicPermissions::new("bob", "/", r"^{username}\.", "^(all|{vhost})$").unwrap();
    let set = |exchange: &str| Command::SetTopicPermissions {
        user: "bob".into(),
        vhost: "/".into(),
        exchange: exchange.into(),
        permissions: permissions.clone(),
    };
    world.ok(set("topics"));
    world.ok(set("more"));
    let allows = |state: &State, exchange: &str, verb: Verb, key: &str| {
        state.topic_permissions("bob", "/", exchange).is_none_or(|topics| topics.allow(verb, key))
    };
    for (exchange, verb, key, expected) in [
        ("topics", Verb::Write, "bob.x", true),
        ("topics", Verb::Write, "x.bob.", false),
        ("topics", Verb::Read, "/", true),
        ("topics", Verb::Read, "bob.x", false),
        ("others", Verb::Read, "bob.x", true),
    ] {
        assert_eq!(allows(&world.state, exchange, verb, key), expected, "{exchange} {verb:?} {key}");
    }
    let clear = |exchange: Option<&str>| Command::ClearTopicPermissions {
        user: "bob".into(),
        vhost: "/".into(),
        exchange: exchange.map(str::to_owned),
    };
    world.ok(clear(Some("topics")));
    assert!(allows(&world.state, "topics", Verb::Write, "x") && !allows(&world.state, "more", Verb::Write, "x"));
    world.ok(clear(None));
    assert!(allows(&world.state, "more", Verb::Write, "x"));
    assert_eq!(world.state.user("bob").unwrap().topics.len(), 0);
}

#[test]
fn a_user_name_in_a_topic_permission_matches_literally() {
    let permissions = TopicPermissions::new(".*", "/", "^{username}$", "").unwrap();
    assert!(permissions.allow(Verb::Write, ".*") && !permissions.allow(Verb::Write, "anything"));
    assert!(permissions.allow(Verb::Read, "") && !permissions.allow(Verb::Read, "x"));
    assert!(TopicPermissions::new("bob", "/", "(", "").unwrap_err().to_string().starts_with("write: "));
}

#[test]
fn a_full_vhost_refuses_new_queues_but_accepts_redeclarations() {
    let mut world = World::of(3);
    let there = world.declare(durable("there"));
    let limit = |max_queues| Command::LimitVhost {
        name: "/".into(),
        limits: VhostLimits { max_queues, ..VhostLimits::default() },
    };
    world.ok(limit(Some(1)));
    assert_eq!(world.declare(durable("there")), there);
    assert_eq!(
        world.refused(Command::DeclareQueue(durable("new"))),
        "PRECONDITION_FAILED - cannot declare queue 'new': queue limit in vhost '/' (1) is reached"
    );
    world.ok(Command::DeleteQueue { queue: there, compared: None });
    world.declare(durable("new"));
    world.ok(limit(None));
    world.declare(durable("one more"));
}

#[test]
fn limits_need_an_existing_user_or_vhost() {
    let mut world = World::of(1);
    let limits = UserLimits { max_connections: Some(2), ..UserLimits::default() };
    assert_eq!(world.refused(Command::LimitUser { name: "eve".into(), limits }), "NOT_ALLOWED - user 'eve' not found");
    assert_eq!(
        world.refused(Command::LimitVhost { name: "nowhere".into(), limits: VhostLimits::default() }),
        "NOT_ALLOWED - vhost nowhere not found"
    );
}

#[test]
fn quotas_need_version_9_and_survive_the_log_and_snapshots() {
    let quota = Quota { max_publish_rate: Some(5), ..Default::default() };
    assert!(State::default().check_quota(quota).is_err());
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: VERSION });
    let limits = VhostLimits { max_queues: Some(3), quota, ..VhostLimits::default() };
    let logged = postcard::to_stdvec(&limits.command("/".into())).unwrap();
    world.ok(postcard::from_bytes(&logged).unwrap());
    assert_eq!(world.state.vhost("/").unwrap().limits, limits);
    assert_eq!(snapshot::decode(&snapshot::encode(&world.state).unwrap()).unwrap(), world.state);
    world.ok(VhostLimits::default().command("/".into()));
    assert!(world.state.quotas().is_empty());
}

#[test]
fn tags_are_a_sorted_set_while_a_node_may_read_them_so() {
    let mut world = World::of(1);
    for (to, expected) in [(9, ["a", "b"]), (VERSION, ["b", "a"])] {
        world.ok(Command::RaiseVersion { to });
        let tags = vec!["b".to_owned(), "a".to_owned()];
        world.ok(Command::PutUser { name: "bob".into(), password_hash: String::new(), tags });
        assert_eq!(world.state.user("bob").unwrap().tags, expected);
    }
}

#[test]
fn the_creator_of_a_queue_is_stored_once_all_nodes_can_record_it() {
    let mut world = World::of(3);
    let declare = Command::DeclareQueue(durable("q"));
    world.ok(Command::RaiseVersion { to: 9 });
    assert_eq!(world.state.attributed("ann", declare.clone()), declare);
    world.ok(Command::RaiseVersion { to: VERSION });
    for user in ["ann", "bob"] {
        let command = world.state.attributed(user, declare.clone());
        world.ok(command);
    }
    let (queue, _) = world.state.queue_named("/", "q").unwrap();
    assert_eq!(world.state.declarer(queue), Some("ann"));
    assert_eq!(snapshot::decode(&snapshot::encode(&world.state).unwrap()).unwrap(), world.state);
    world.ok(Command::DeleteQueue { queue, compared: None });
    assert_eq!(world.state.declarer(queue), None);
}
