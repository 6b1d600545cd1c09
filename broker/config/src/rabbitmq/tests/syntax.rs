//! The grammars of rabbitmq.conf, Erlang terms and rabbitmq-env.conf.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::super::conf::{Content, parse};
use super::super::erlang::{MAX_DEPTH, Term, parse_file, parse_term};
use super::*;

#[test]
fn values_are_read_as_rabbitmq_reads_them() {
    for (text, expected) in [
        ("default_pass=a", "a"),
        ("\u{feff}# note\r\n\t default_pass \t=\t a b \t\r\n", "a b"),
        ("# note\rdefault_pass = a\r", "a"),
        ("default_pass = a # note", "a"),
        ("default_pass = a#b", "a"),
        ("default_pass = 'a#b ' # it's a note", "a#b "),
        ("default_pass = 'a'b", "'a'b"),
        ("default_pass = \"a\"", "\"a\""),
        ("default_pass = a=b\\n$c$(", "a=b\\n$c$("),
        ("default_pass = '''\na\n#b\n'''\nheartbeat = 1", "a\n#b"),
        ("default_pass = a\ndefault_pass = 007", "007"),
    ] {
        assert_eq!(conf(text).users.default_password.expose(), expected, "{text:?}");
    }
    assert_eq!(conf("loopback_users.a\\.b = TRUE").users.loopback_only, ["a.b"]);
}

#[test]
fn values_that_are_probably_mistakes_get_a_warning() {
    for (text, expected) in [
        ("default_pass = a#b", "the value ends at #"),
        ("default_user = \"a\"", "double quotes"),
        ("default_user = a\u{a0}b", "non-ASCII space"),
    ] {
        let loaded = load(&[("rabbitmq.conf", text)], &[]);
        assert!(warnings(&loaded)[0].contains(expected), "{loaded:?}");
    }
}

#[test]
fn all_errors_are_reported_with_their_line_and_without_passwords() {
    let found = conf_error(
        "default_pass hunter2\n  heartbeat =\nlog..level = 1\n[{rabbit, []}].\nchanel_max = 1\nframe_max = 1 MB\n\
         vm_memory_high_watermark = 0.4\ndefault_pass = encrypted:hunter2\nchannel_max = 70000",
    );
    let expected = [
        "rabbitmq.conf:1:1: default_pass: expected `key = value`",
        "rabbitmq.conf:2:3: heartbeat: expected a value after `=`",
        "rabbitmq.conf:3:1: log..level: expected a key of words",
        "rabbitmq.conf:4:1: (no key): expected `key = value`; Erlang terms belong in advanced.config",
        "rabbitmq.conf:5:1: chanel_max: unknown key, did you mean channel_max?",
        "rabbitmq.conf:6:1: frame_max: invalid value \"1 MB\", expected a size",
        "rabbitmq.conf:7:1: vm_memory_high_watermark: unknown key, did you mean vm_memory_high_watermark.absolute?",
        "rabbitmq.conf:8:1: default_pass: an encrypted value needs the passphrase",
        "rabbitmq.conf:9:1: channel_max: invalid value \"70000\", expected a smaller number",
    ];
    assert_eq!(found.lines().count(), expected.len(), "{found}");
    for (line, expected) in found.lines().zip(expected) {
        assert!(line.starts_with(expected), "{line}");
    }
    assert!(!found.contains("hunter2"), "{found}");
    assert!(conf_error("\nframe_max = 12").starts_with("rabbitmq.conf:2:1: frame_max (amqp.frame-max): expected at"));
}

#[test]
fn latin_1_is_accepted_in_comments_only() {
    let root = tempfile::tempdir().unwrap();
    let environment = testing::environment(root.path(), &[("rabbitmq.conf", "")], &[]).unwrap();
    let load = |bytes: &[u8]| {
        std::fs::write(root.path().join("etc/rabbitmq/rabbitmq.conf"), bytes).unwrap();
        super::super::load(&environment, None, &[])
    };
    assert_eq!(load(b"# gr\xf6\xdfe\nchannel_max = 5").unwrap().config.amqp.channel_max, 5);
    assert!(load(b"default_pass = gr\xf6\xdfe").unwrap_err().to_string().ends_with("save the file as UTF-8"));
}

#[test]
fn values_refer_to_keys_variables_and_files() {
    let text = "default_user = $(NAME)-$( default_vhost )\ndefault_vhost = v$(NAME)\ndefault_pass = $(< secret)";
    let users = load(&[("rabbitmq.conf", text), ("secret", "a#b\n")], &[("NAME", "x")]).config.users;
    assert_eq!((&*users.default_user, users.default_password.expose()), ("x-vx", "a#b"));
    assert!(conf_error("default_user = $(NAME)").ends_with("$(NAME) is neither a key nor an environment variable"));
    assert!(conf_error("default_user = $(default_user)$(default_user)").contains("refers to itself"));
}

#[test]
fn erlang_literals_have_their_values() {
    for (text, expected) in [
        (r#"[a@b, 'a.b', "x" "y", <<"é"/utf8>>, <<>>, <<97, $b>>]"#, r#"[a@b, 'a.b', "xy", "é", "", "ab"]"#),
        (r#""\x41\x{42}\103\s\.\"""#, r#""ABC .\"""#),
        ("{-1, +2, 1_000, 16#ff, 1.5e2, $a} % note", "{-1, 2, 1000, 255, 150.0, 97}"),
        ("#{a => fun m:f/2}", "#{a => 'fun m:f/2'}"),
    ] {
        assert_eq!(parse_term(text).unwrap().to_string(), expected);
    }
    for (text, expected) in [
        ("[{rabbit, [\n{heartbeat, 1},\n]}].", "3:1: invalid Erlang term: expected a value"),
        ("[{rabbit, []}]\n", "2:1: invalid Erlang term: expected a full stop"),
        ("[{rabbit, [{a, \"b}]}].", "1:16: invalid Erlang term: expected a closing quote"),
        ("[].\n[].", "2:1: invalid Erlang term: expected nothing after the term"),
        ("[\n{rabbit, [heartbeat]}].", "2:1: expected a list of the form"),
    ] {
        let found = error(&[("advanced.config", text)], &[]);
        assert!(found.starts_with(&format!("advanced.config:{expected}")), "{found}");
    }
}

#[test]
fn the_nesting_of_terms_is_bounded() {
    let nested = |depth| format!("{}a{}", "[".repeat(depth), "]".repeat(depth));
    assert!(parse_term(&nested(MAX_DEPTH)).is_ok() && parse_term(&nested(MAX_DEPTH + 1)).is_err());
    for open in ["[", "{", "#{", "#{a=>", "{a,["] {
        assert_eq!(parse_term(&open.repeat(100_000)).unwrap_err().expected, "less deeply nested terms");
    }
}

#[test]
fn rabbitmq_env_conf_has_plain_assignments() {
    let file =
        "# note\r\nexport NODENAME=\"a@${HOST:-none}\" # note\r\nB='x y'\nRABBITMQ_DEFAULT_USER=$B\\ z\nNODE_PORT=1\n";
    let config = load(&[("rabbitmq-env.conf", file)], &[("HOST", "h"), ("RABBITMQ_NODE_PORT", "2")]).config;
    assert_eq!((&*config.node.name, &*config.users.default_user, config.amqp.listen.port()), ("a@h", "x y z", 2));
    for line in ["NODENAME=$(cat /name)", "NODENAME=a b", "if true; then", "NODENAME=\"a", "A=${B%c}"] {
        let found = error(&[("rabbitmq-env.conf", &format!("\n{line}"))], &[]);
        assert!(found.starts_with("rabbitmq-env.conf:2:1: ") && found.contains("expected NAME=value"), "{found}");
    }
}

fn any_term() -> impl Strategy<Value = Term> {
    let leaf = prop_oneof![
        "[a-e'\\\\ .é]{0,4}".prop_map(Term::Atom),
        "[a-z\"\\\\%\n é]{0,6}".prop_map(Term::Text),
        any::<i64>().prop_map(Term::Integer),
        (-1e9..1e9).prop_map(Term::Float),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Term::List),
            prop::collection::vec(inner.clone(), 0..4).prop_map(Term::Tuple),
            prop::collection::vec((inner.clone(), inner), 0..3).prop_map(Term::Map),
        ]
    })
}

/// Texts made of the tokens of both grammars.
fn soup() -> impl Strategy<Value = String> {
    let tokens: Vec<&str> =
        "[ ] { } #{ => << >> \" ' ''' \\ \\x \\x{ \\^ $ % # , . = - 1 16# 1.0e é a fun /utf8 include"
            .split(' ')
            .chain([" ", "\n", "\r", "\u{feff}"])
            .collect();
    prop::collection::vec(prop::sample::select(tokens), 0..16).prop_map(|tokens| tokens.concat())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn a_written_term_is_read_back(term in any_term()) {
        prop_assert_eq!(parse_file(&format!("{term}.")).unwrap().term, term);
    }

    #[test]
    fn a_written_setting_is_read_back(key in "[a-z_]{1,5}(\\.[a-z0-9]{1,3}){0,2}", value in "[ -&(-~é]{1,12}") {
        let expected = Content::Setting { key: key.clone(), value: value.clone(), is_cut: false };
        prop_assert_eq!(&parse(&format!("{key} = '{value}'"))[0].content, &expected);
    }

    #[test]
    fn any_text_is_parsed_or_rejected_at_a_place_within_it(text in soup()) {
        if let Err(error) = parse_file(&text) {
            prop_assert!(text.is_char_boundary(error.offset));
        }
        let lines = 1 + text.matches(['\r', '\n']).count();
        prop_assert!(parse(&text).iter().all(|line| line.number <= lines));
    }
}
