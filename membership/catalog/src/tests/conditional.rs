use super::*;
use crate::policy_change::key;

fn world() -> World {
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: VERSION });
    world
}

#[test]
fn a_conditional_command_is_refused_once_its_subject_has_changed() {
    let parameter = ParameterKey { component: "c".into(), vhost: "/".into(), name: "n".into() };
    let user = Command::PutUser { name: "u".into(), password_hash: "h".into(), tags: Vec::new() };
    let limits = VhostLimits { max_queues: Some(9), ..VhostLimits::default() };
    let cases = [
        (Subject::Policies, Command::ApplyPolicies { revision: 1, policies: Vec::new() }),
        (Subject::Parameter(parameter.clone()), Command::SetParameter { key: parameter, value: "1".into() }),
        (Subject::User("u".into()), user.clone()),
        (Subject::Users, user),
        (Subject::VhostLimits("/".into()), Command::LimitVhost { name: "/".into(), limits }),
        (Subject::QueueArguments("/".into(), "q".into()), Command::DeclareQueue(durable("q"))),
    ];
    for (subject, change) in cases {
        let mut world = world();
        let [first, second] =
            ["a", "b"].map(|name| world.state.if_unchanged(&subject, Command::PutVhost { name: name.into() }));
        world.ok(Command::DeclareQueue(durable("unrelated")));
        world.ok(first);
        world.ok(change);
        assert!(matches!(world.apply(second), Err(Refusal::Stale(_))), "{subject:?}");
        assert!(world.state.vhost("a").is_ok() && world.state.vhost("b").is_err());
    }
}

#[test]
fn earlier_versions_get_the_plain_command() {
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: 8 });
    let command = Command::PutVhost { name: "a".into() };
    assert_eq!(world.state.if_unchanged(&Subject::Users, command.clone()), command);
}

#[test]
fn policies_change_together_with_their_parameters() {
    let mut world = world();
    let named = |name| policy(name, "", 0, Replicas::All, MinInSync::Majority);
    let written = |name| (named(name), Some("{}".to_owned()));
    let mut change = |set, remove| {
        let result = world.apply(Command::ChangePolicies(PolicyChange { set, remove }));
        let policies: String = world.state.policies().iter().map(|policy| policy.name.as_str()).collect();
        let parameters: String = world.state.written_policies().map(|key| key.name.as_str()).collect();
        format!("{} {} {policies} {parameters}", result.is_ok(), world.state.policies().revision())
    };
    assert_eq!(change(vec![written("a")], Removal::None), "true 1 a a");
    assert_eq!(change(vec![written("b"), written("c")], Removal::None), "true 2 abc abc");
    assert_eq!(change(vec![written("b")], Removal::None), "true 2 abc abc");
    let homeless = (Policy { vhost: "missing".into(), ..named("e") }, Some("{}".to_owned()));
    assert_eq!(change(vec![written("d"), homeless], Removal::Others), "false 2 abc abc");
    assert_eq!(change(Vec::new(), Removal::One(key("/", "a", true))), "true 2 abc abc");
    assert_eq!(change(Vec::new(), Removal::One(key("/", "a", false))), "true 3 bc bc");
    assert_eq!(change(vec![(named("b"), None)], Removal::Others), "true 4 b ");
}
