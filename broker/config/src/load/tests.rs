//! The order of the sources, and the errors that name them.

use std::io::Write;

use super::*;
use crate::{Level, Period, Share, Size};

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn complaint(text: &str, environment: &[(&str, &str)], overrides: &[(&str, &str)]) -> String {
    let file = file(text);
    let error = load(Some(file.path()), pairs(environment), &pairs(overrides)).unwrap_err().to_string();
    error.replace(&file.path().display().to_string(), "FILE")
}

#[test]
fn later_layers_override_earlier_ones() {
    let file = file("[amqp]\nheartbeat = \"5s\"\nchannel-max = 7\nmax-connections = 3\n");
    let config = load(
        Some(file.path()),
        pairs(&[("WARREN_AMQP__CHANNEL_MAX", "8"), ("WARREN_AMQP__MAX_CONNECTIONS", "9"), ("HOME", "/")]),
        &pairs(&[("amqp.max-connections", "10")]),
    )
    .unwrap();
    assert_eq!(config.amqp.heartbeat, Period::secs(5));
    assert_eq!(config.amqp.channel_max, 8);
    assert_eq!(config.amqp.max_connections, 10);
    assert_eq!(config.amqp.frame_max, Config::default().amqp.frame_max);
}

#[test]
fn paths_are_relative_to_the_configuration_file() {
    let file = file("[node]\ndata = \"d\"\npid-file = \"p\"\n[cluster]\ndefinitions = \"e\"\n");
    let directory = file.path().parent().unwrap();
    let config = load(Some(file.path()), pairs(&[("WARREN_POLICY__FILE", "q")]), &pairs(&[("node.pid-file", "x")]));
    let config = config.unwrap();
    assert_eq!(config.node.data, directory.join("d"));
    assert_eq!(config.cluster.definitions.unwrap(), directory.join("e"));
    assert_eq!(config.node.pid_file.unwrap(), Path::new("x"));
    assert_eq!(config.policy.file.unwrap(), Path::new("q"));
}

#[test]
fn a_texts_digits_stay_a_text_and_lists_are_read() {
    let environment =
        pairs(&[("WARREN_USERS__DEFAULT_PASSWORD", "0123"), ("WARREN_CLUSTER__SEEDS", r#"["a:7200", "b:7200"]"#)]);
    let config = load(None, environment, &[]).unwrap();
    assert_eq!(config.users.default_password.expose(), "0123");
    assert_eq!(config.cluster.seeds, ["a:7200", "b:7200"]);
    assert_eq!(config.cluster.size(), 2);
}

#[test]
fn the_default_users_password_may_be_in_a_file_and_is_never_shown() {
    let password = file("of a file\n");
    let text = format!("[users]\ndefault-password = 5\ndefault-password-file = {:?}\n", password.path());
    let config = load(Some(file(&text).path()), pairs(&[]), &[]).unwrap();
    assert_eq!((config.users.default_password.expose(), config.users.password().unwrap().expose()), ("5", "of a file"));
    assert!(format!("{config:?}").contains("default_password: (secret)"));
    assert_eq!(Config::default().users.password().unwrap().expose(), "guest");
}

#[test]
fn https_takes_a_certificate_and_its_key() {
    let found = complaint("[http]\ncertificate = \"a\"\n", &[], &[]);
    assert_eq!(found, "FILE:1:2: http.key: expected a file: HTTPS requires both a certificate and a key");
    let found = complaint("[http]\nadmit-without-tls = true\n", &[], &[]);
    assert_eq!(found, "FILE:1:2: http.certificate: expected a file: HTTPS requires both a certificate and a key");
    let file = file("http = { certificate = \"a\", key = \"b\" }\n");
    let config = load(Some(file.path()), pairs(&[]), &[]).unwrap();
    assert_eq!(config.http.key, Some(file.path().parent().unwrap().join("b")));
}

#[test]
fn archive_options_must_fit_the_bucket() {
    for (text, expected) in [
        ("url = 'gs://a'", "archive.url: expected s3://"),
        ("url = 'file://relative'", "archive.url: expected s3://"),
        ("url = 's3://key:hidden@a'", "archive.url: expected s3://"),
        ("url = 's3://a'\nendpoint = 'a:9000'", "archive.endpoint: expected an https://"),
        ("url = 'file:///a'\nregion = 'a'", "archive.region: expected an s3:// URL"),
        ("url = 's3://a'\ncredentials-file = 'a'\ninstance-credentials = true", "instance-credentials: expected false"),
        ("object-size = '1GiB'", "archive.object-size: expected 4KiB to 32MiB"),
    ] {
        let found = complaint(&format!("[archive]\n{text}\n"), &[], &[]);
        assert!(found.contains(expected) && !found.contains("hidden"), "{found}");
    }
}

#[test]
fn token_keys_need_a_single_source_and_https() {
    for (text, expected) in [
        ("jwks-url = \"http://a/keys\"", "FILE:2:1: oauth.jwks-url: expected an https:// URL"),
        ("issuer = \"a\"", "FILE:2:1: oauth.issuer: expected an https:// URL"),
    ] {
        let found = complaint(&format!("[oauth]\n{text}\n"), &[], &[]);
        assert!(found.starts_with(expected), "{found}");
    }
    for right in
        ["jwks-url = \"http://127.0.0.1:80/keys\"", "issuer = \"me\"\njwks-file = \"a\"", "issuer = \"https://a\""]
    {
        load(Some(file(&format!("[oauth]\n{right}\n")).path()), pairs(&[]), &[]).unwrap();
    }
}

#[test]
fn module_levels_are_added_to_the_quiet_ones() {
    let file = file("[log.modules]\n\"warren::peer\" = \"debug\"\n");
    let config = load(Some(file.path()), pairs(&[]), &[]).unwrap();
    assert_eq!(config.log.modules["warren::peer"], Level::Debug);
    assert_eq!(config.log.modules["openraft"], Level::Off);
}

#[test]
fn errors_name_the_location_the_key_and_the_expected_value() {
    for (text, expected) in [
        (
            "[amqp]\n\nheartbeat = \"6x\"\n",
            r#"FILE:3:1: amqp.heartbeat: invalid value string "6x", expected a time such as "600ms", "5s", "2m", "1h" or "1d""#,
        ),
        (
            "[node]\nnmae = \"x\"\n",
            "FILE:2:1: node.nmae: unknown key, expected one of backlog-memory, data, name, pid-file, segment-size, shards, stop-wait, tags, threads, votes-only, zone",
        ),
        ("\n[amqq]\nx = 1\n", "FILE:2:2: amqq: unknown key, expected one of alarms, amqp,"),
        (
            "[amqp]\nlisten = 5672\n",
            r#"FILE:2:1: amqp.listen: found `5672`, expected an IP address and a port: "0.0.0.0:5672" listens"#,
        ),
        ("[http]\nlisten = \":80\"\n", r#"FILE:2:1: http.listen: found `:80`, expected an IP address and a port"#),
        ("amqp.channel_max = 5\n", "FILE:1:6: amqp.channel_max: unknown key, expected channel-max"),
        (
            "amqp.channel-max = \"5\"\n",
            r#"FILE:1:6: amqp.channel-max: found the string "5", expected a value without quotes: 5"#,
        ),
        (
            "cluster.seeds = \"a:1, b:1\"\n",
            r#"FILE:1:9: cluster.seeds: found a string, expected a list: ["a:1", "b:1"]"#,
        ),
        ("node.name = 5\n", r#"FILE:1:6: node.name: found a number, expected a quoted string: "5""#),
        ("log.level = \"INFO\"\n", r#"FILE:1:5: log.level: invalid value "INFO", expected "info""#),
        ("[log]\nlevel = \"loud\"\n", r#"FILE:2:1: log.level: invalid value "loud", expected one of off, error,"#),
        ("[cluster]\nseeds = [\n  \"a:1\",\n  \"b\",\n]\n", "FILE:4:3: cluster.seeds[1]: expected host:port"),
        ("[amqp]\nframe-max = 12\n", "FILE:2:1: amqp.frame-max: expected at least 4096 bytes"),
        ("[amqp\n", "FILE:1:6: not valid TOML"),
    ] {
        let found = complaint(text, &[], &[]);
        assert!(found.starts_with(expected), "{text:?}: {found}");
    }
}

#[test]
fn founders_need_seeds_and_distinct_names() {
    let found = complaint("[cluster]\nfounders = ['a']\n", &[], &[]);
    assert!(found.contains("cluster.founders: cluster.seeds is empty"), "{found}");
    let found = complaint("[cluster]\nseeds = ['a:7200']\nfounders = ['a', 'a']\n", &[], &[]);
    assert!(found.contains("cluster.founders: expected distinct node names"), "{found}");
}

#[test]
fn all_errors_are_reported_together() {
    let text = "[amqp]\nheartbeat = \"6x\"\nframe-max = 12\nchanel-max = 1\n[cluster]\nseeds = 5\nexpected-size = 3\n";
    let found = complaint(text, &[("WARREN_AMQP__CHANNEL_MAX", "none")], &[]);
    let mut keys: Vec<&str> = found.lines().filter_map(|line| line.split(": ").nth(1)).collect();
    keys.sort_unstable();
    let expected = ["amqp.chanel-max", "amqp.channel-max", "amqp.frame-max", "amqp.heartbeat", "cluster.seeds"];
    assert_eq!(keys, expected, "{found}");
}

#[test]
fn values_are_read_as_people_write_them() {
    let text = "amqp = {\n  listen = \"localhost:1\",\n  heartbeat = 0,\n}\n[alarms]\nmemory-high-watermark = 0.4\n\
                    disk-free-limit = \"2 GiB\"\n[replication]\nconfirm-timeout = \"1m30s\"\n";
    let file = file(text);
    let config = load(Some(file.path()), pairs(&[]), &[]).unwrap();
    assert_eq!(config.amqp.listen.to_string(), "127.0.0.1:1");
    assert_eq!((config.amqp.heartbeat, config.replication.confirm_timeout), (Period::secs(0), Period::secs(90)));
    assert_eq!(
        (config.alarms.memory_high_watermark, config.alarms.disk_free_limit),
        (Share::Percent(40), Size::mib(2048))
    );
}

#[test]
fn mistakes_outside_the_file_name_their_variable_or_the_command_line() {
    let found = complaint("", &[("WARREN_AMQP__HEARTBEAT", "soon")], &[]);
    assert!(found.starts_with("environment variable WARREN_AMQP__HEARTBEAT: amqp.heartbeat: invalid"), "{found}");
    let found = complaint("[amqp]\nheartbeat = \"5s\"\n", &[], &[("amqp.heartbeat", "soon")]);
    assert!(found.starts_with("command line: amqp.heartbeat: invalid value"), "{found}");
    let found = complaint("", &[("WARREN_AMQP_HEARTBEAT", "5s")], &[]);
    assert!(found.ends_with("expected WARREN_AMQP__HEARTBEAT"), "{found}");
    let found = complaint("", &[("WARREN_AMQP__LISTN", "x")], &[]);
    assert!(found.starts_with("environment variable WARREN_AMQP__LISTN: amqp.listn: unknown key"), "{found}");
}

/// The sample file has every option with its default, so it equals the default configuration
/// once everything in it is uncommented.
#[test]
fn the_sample_file_holds_every_option_with_its_default() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/warren.toml");
    load(Some(&sample), pairs(&[]), &[]).unwrap();
    let text = std::fs::read_to_string(&sample).unwrap();
    let uncommented: String = text
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(option) if option.starts_with(|c: char| c.is_ascii_lowercase() || c == '"') => option,
            _ => line,
        })
        .flat_map(|line| [line, "\n"])
        .collect();
    let whole = file(&uncommented);
    let source = SourceFile::read(whole.path()).unwrap();
    // The examples of unset options need not be consistent with each other.
    let config: Config = source.extract().unwrap();
    let said = Figment::from(Serialized::defaults(&config));
    for (option, default) in options() {
        let path: Vec<String> = option.split('.').map(str::to_owned).collect();
        assert!(source.sets(&path), "{option} is not in the sample");
        if let Some(default) = default {
            let value = said.find_value(&option).unwrap();
            assert_eq!(plain(&value), plain(&default), "{option} in the sample is not the default");
        }
    }
}

fn plain(value: &Value) -> serde_json::Value {
    serde_json::to_value(value).unwrap()
}

#[test]
fn a_file_overrides_the_image_and_its_defeat_by_a_variable_is_reported() {
    let file = file("[amqp]\nheartbeat = \"5s\"\nchannel-max = 7\nmax-connections = 3\n");
    let variables = pairs(&[
        ("WARREN_DEFAULT_AMQP__HEARTBEAT", "9s"),
        ("WARREN_DEFAULT_NODE__NAME", "image"),
        ("WARREN_AMQP__CHANNEL_MAX", "8"),
        ("WARREN_AMQP__MAX_CONNECTIONS", "3"),
    ]);
    let config = load(Some(file.path()), variables, &[]).unwrap();
    assert_eq!(config.amqp.heartbeat, Period::secs(5));
    assert_eq!(config.node.name, "image");
    let [report] = &config.origins.overridden[..] else { panic!("{:?}", config.origins.overridden) };
    assert!(report.starts_with("amqp.channel-max (") && report.ends_with("WARREN_AMQP__CHANNEL_MAX"), "{report}");
}

#[test]
fn a_node_stays_in_the_directory_of_the_image_until_its_data_is_moved() {
    let root = tempfile::tempdir().unwrap();
    let [file, old, new] = ["warren.toml", "old", "new"].map(|name| root.path().join(name));
    std::fs::write(&file, "node.data = \"new\"").unwrap();
    let start = || load(Some(&file), pairs(&[("WARREN_DEFAULT_NODE__DATA", old.to_str().unwrap())]), &[]);
    assert_eq!(start().unwrap().node.data, new);

    std::fs::create_dir_all(old.join("db/CURRENT")).unwrap();
    assert_eq!(start().unwrap().node.data, old);
    assert!(start().unwrap().origins.overridden[0].contains("move the contents"));

    std::os::unix::fs::symlink(&old, &new).unwrap();
    assert!(start().unwrap().origins.overridden.is_empty());
    std::fs::remove_file(&new).unwrap();

    std::fs::create_dir_all(new.join("db/CURRENT")).unwrap();
    assert!(start().unwrap_err().to_string().contains("set WARREN_NODE__DATA"));
    std::fs::remove_dir_all(&old).unwrap();
    assert_eq!(start().unwrap().node.data, new);
}
