//! Maps the keys of the two MQTT plugins. As in RabbitMQ, their ports are open only if they are enabled.

use super::listeners::protocol_listeners;
use super::translation::Translation;
use super::websocket;
use crate::Period;

/// The plugin of MQTT over TCP.
const PLUGIN: &str = "rabbitmq_mqtt";

/// Runs before the users' mapper, whose keys for the anonymous user take precedence.
pub(super) fn translate(t: &mut Translation<'_>) {
    let has_web = t.plugins.iter().any(|name| name.starts_with("rabbitmq_web_mqtt"));
    let is_enabled = has_web || t.plugins.iter().any(|name| name == PLUGIN);
    protocol_listeners(t, "mqtt", 1883, is_enabled);
    websocket::translate(t, "web_mqtt", [15675, 15676], has_web);
    t.map_text("mqtt.default_user", "users.anonymous-user");
    t.map_text("mqtt.exchange", "mqtt.exchange");
    t.map_text("mqtt.vhost", "mqtt.default-vhost");
    t.map("mqtt.default_pass", "users.anonymous-password", Translation::secret);
    t.map("mqtt.allow_anonymous", "mqtt.allow-anonymous", Translation::boolean);
    t.map("mqtt.disconnect_on_unauthorized", "mqtt.disconnect-on-unauthorized", Translation::boolean);
    t.map("mqtt.proxy_protocol", "mqtt.proxy-protocol", Translation::boolean);
    t.map("mqtt.ssl_cert_login", "mqtt.certificate-login", Translation::boolean);
    if let Some(entry) = t.entries.get("anonymous_login_user").filter(|entry| entry.value == "none").cloned() {
        t.set("mqtt.allow-anonymous", false, &entry);
    }
    limits(t);
}

fn limits(t: &mut Translation<'_>) {
    t.map("mqtt.max_packet_size_authenticated", "mqtt.max-packet-size", Translation::bytes);
    t.map("mqtt.max_packet_size_unauthenticated", "mqtt.max-connect-size", Translation::bytes);
    t.map("mqtt.prefetch", "mqtt.prefetch", Translation::number::<u16>);
    t.map("mqtt.topic_alias_maximum", "mqtt.topic-alias-maximum", Translation::number::<u16>);
    t.set_default("mqtt.max-session-expiry", Period::secs(86_400));
    // The first key is in milliseconds. RabbitMQ 3.13 replaced it with the second.
    for (key, per_second) in [("mqtt.subscription_ttl", 1000), ("mqtt.max_session_expiry_interval_seconds", 1)] {
        let Some(entry) = t.take(key) else { continue };
        let is_unlimited = matches!(entry.value.as_str(), "infinity" | "undefined");
        if let Some(number) = if is_unlimited { Some(u64::MAX) } else { t.number(&entry) } {
            t.set("mqtt.max-session-expiry", Period::secs(number.div_ceil(per_second).min(u32::MAX.into())), &entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::rabbitmq::testing::{load, try_load};

    #[test]
    fn the_plugins_open_the_ports() {
        let ports = |plugins, conf| {
            let config = load(&[("enabled_plugins", plugins), ("rabbitmq.conf", conf)], &[]).config;
            config.protocol_listeners().iter().map(|listener| listener.address.port()).collect::<Vec<_>>()
        };
        let conf = "mqtt.listeners.tcp.1 = 1\nweb_mqtt.tcp.port = 2\nweb_mqtt.ssl.port = 3\nweb_mqtt.ssl.certfile = /c";
        assert_eq!(ports("[].", conf), [0; 0]);
        assert_eq!(ports("[rabbitmq_mqtt].", conf), [1]);
        assert_eq!(ports("[rabbitmq_web_mqtt].", conf), [1, 2, 3]);
        assert_eq!(ports("[rabbitmq_web_mqtt].", ""), [1883, 15675]);
        assert_eq!(ports("[rabbitmq_web_mqtt].", "mqtt.listeners.tcp = none\nweb_mqtt.tcp.listener = none"), [0; 0]);
    }

    #[test]
    fn keys_become_options() {
        let conf = "mqtt.default_user = u\nmqtt.default_pass = p\nmqtt.vhost = v\nmqtt.prefetch = 7\n\
                    mqtt.max_packet_size_unauthenticated = 5000\nweb_mqtt.ws_path = /mqtt";
        let config = load(&[("rabbitmq.conf", conf)], &[]).config;
        assert_eq!((&*config.users.anonymous_user, config.users.anonymous_password.expose()), ("u", "p"));
        let mqtt = config.mqtt;
        let web = config.web_mqtt;
        assert_eq!((&*mqtt.default_vhost, mqtt.prefetch, mqtt.max_connect_size.get()), ("v", 7, 5000));
        assert_eq!(web.path, "/mqtt");
        for (conf, seconds) in [
            ("", 86_400),
            ("mqtt.subscription_ttl = 1500", 2),
            ("mqtt.subscription_ttl = undefined", u32::MAX),
            ("mqtt.max_session_expiry_interval_seconds = 60", 60),
            ("mqtt.max_session_expiry_interval_seconds = infinity", u32::MAX),
        ] {
            assert_eq!(load(&[("rabbitmq.conf", conf)], &[]).config.mqtt.session_expiry_limit(), seconds, "{conf}");
        }
    }

    #[test]
    fn restrictions_are_applied_or_stop_the_start() {
        for conf in ["mqtt.allow_anonymous = false", "mqtt.allow_anonymous = true\nanonymous_login_user = none"] {
            assert!(!load(&[("rabbitmq.conf", conf)], &[]).config.mqtt.allow_anonymous, "{conf}");
        }
        assert!(try_load(&[("rabbitmq.conf", "mqtt.ssl_cert_client_id_from = distinguished_name")], &[]).is_err());
    }

    #[test]
    fn erlang_terms_become_options() {
        let advanced = r#"[{rabbitmq_mqtt, [{allow_anonymous, false}, {tcp_listeners, [{"127.0.0.1", 1}]}]},
            {rabbitmq_web_mqtt, [{tcp_config, [{ip, {127,0,0,1}}, {port, 2}]}]}]."#;
        let config = load(&[("enabled_plugins", "[rabbitmq_web_mqtt]."), ("advanced.config", advanced)], &[]).config;
        assert!(!config.mqtt.allow_anonymous);
        let addresses = [config.mqtt.listen, config.web_mqtt.listen];
        assert_eq!(addresses, ["127.0.0.1:1", "127.0.0.1:2"].map(|address| address.parse().ok()));
    }
}
