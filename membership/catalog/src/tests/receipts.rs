//! Proposals that the log holds more than once.

use super::*;

fn identified(boot: u64, number: u64, floor: u64, command: Command) -> Command {
    Command::Identified { id: ProposalId { process: process(1, boot), number, floor }, command: Box::new(command) }
}

fn world() -> World {
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: VERSION });
    world
}

#[test]
fn a_repetition_has_the_first_result_and_no_effect() {
    let mut world = world();
    let user = || Command::PutUser { name: "u".into(), password_hash: String::new(), tags: Vec::new() };
    let delete_user = Command::DeleteUser { name: "u".into() };
    let put_vhost = Command::PutVhost { name: "v".into() };
    let commands = [
        delete_user.clone(),
        world.state.if_unchanged(&Subject::Users, user()),
        delete_user,
        user(),
        put_vhost.clone(),
        Command::DeleteVhost { name: "v".into() },
        put_vhost,
        Command::DeclareQueue(durable("q")),
        Command::ApplyPolicies { revision: 1, policies: Vec::new() },
    ];
    let proposals: Vec<_> = (0..).zip(commands).map(|(number, command)| identified(1, number, 0, command)).collect();
    let results: Vec<_> = proposals.iter().map(|proposal| world.apply(proposal.clone())).collect();
    assert!(results[0].is_err() && results[1..].iter().all(Result::is_ok), "{results:?}");

    let before = world.state.clone();
    world.state = snapshot::decode(&snapshot::encode(&before).unwrap()).unwrap();
    for (proposal, result) in proposals.into_iter().zip(results) {
        assert_eq!(world.apply(proposal), result);
        assert!(world.changes.is_empty() && world.state == before);
    }
}

#[test]
fn a_proposal_that_nobody_waits_for_is_refused() {
    let mut world = world();
    let create = |name: &str| Command::PutVhost { name: name.into() };
    world.ok(identified(1, 0, 0, create("a")));
    world.ok(identified(1, 2, 2, Command::DeleteVhost { name: "a".into() }));
    world.refused(identified(1, 0, 0, create("a")));
    world.refused(identified(1, 1, 0, create("b")));

    world.ok(register(process(1, 2), 7));
    world.refused(identified(1, 3, 3, create("b")));
    world.ok(identified(2, 2, 0, create("c")));
    assert!(world.state.vhost("c").is_ok() && world.state.receipts.len() == 1);
}
