//! Maps the keys of the two STOMP plugins. As in RabbitMQ, their ports are open only if they are enabled.

use super::listeners::protocol_listeners;
use super::translation::Translation;
use super::websocket;

const WEB_PLUGIN: &str = "rabbitmq_web_stomp";

pub(super) fn translate(t: &mut Translation<'_>) {
    let has_web = t.plugins.iter().any(|name| name.starts_with(WEB_PLUGIN));
    let is_enabled = has_web || t.plugins.iter().any(|name| name == "rabbitmq_stomp");
    protocol_listeners(t, "stomp", 61613, is_enabled);
    websocket::translate(t, "web_stomp", [15674, 15673], has_web);
    t.map_text("stomp.default_user", "stomp.default-user");
    t.map_text("stomp.default_vhost", "stomp.default-vhost");
    t.map_text("stomp.default_topic_exchange", "stomp.topic-exchange");
    t.map("stomp.default_pass", "stomp.default-password", Translation::secret);
    t.map("stomp.default_nack_requeue", "stomp.nack-requeue", Translation::boolean);
    t.map("stomp.hide_server_info", "stomp.hide-server-info", Translation::boolean);
    t.map("stomp.implicit_connect", "stomp.implicit-connect", Translation::boolean);
    t.map("stomp.proxy_protocol", "stomp.proxy-protocol", Translation::boolean);
    t.map("stomp.ssl_cert_login", "stomp.certificate-login", Translation::boolean);
    t.map("stomp.max_frame_size", "stomp.max-frame-size", Translation::bytes);
    t.map("web_stomp.ws_frame", "web-stomp.binary", |t, entry| t.choice(entry, &[("text", false), ("binary", true)]));
}

#[cfg(test)]
mod tests {
    use crate::rabbitmq::testing::load;

    #[test]
    fn the_plugins_open_the_ports() {
        let ports = |plugins, conf| {
            let config = load(&[("enabled_plugins", plugins), ("rabbitmq.conf", conf)], &[]).config;
            config.protocol_listeners().iter().map(|listener| listener.address.port()).collect::<Vec<_>>()
        };
        let conf =
            "stomp.listeners.tcp.1 = 1\nweb_stomp.tcp.port = 2\nweb_stomp.ssl.port = 3\nweb_stomp.ssl.certfile = /c";
        assert_eq!(ports("[].", conf), [0; 0]);
        assert_eq!(ports("[rabbitmq_stomp].", conf), [1]);
        assert_eq!(ports("[rabbitmq_web_stomp].", conf), [1, 2, 3]);
        assert_eq!(ports("[rabbitmq_web_stomp].", ""), [61613, 15674]);
        assert_eq!(ports("[rabbitmq_web_stomp].", "stomp.listeners.tcp = none\nweb_stomp.tcp.listener = none"), [0; 0]);
    }

    #[test]
    fn keys_become_options() {
        let conf = "stomp.default_user = u\nstomp.default_pass = p\nstomp.default_nack_requeue = false\n\
                    stomp.max_frame_size = 5000\nweb_stomp.ws_frame = binary\nweb_stomp.ws_path = /stomp";
        let config = load(&[("rabbitmq.conf", conf)], &[]).config;
        let stomp = config.stomp;
        let web = config.web_stomp;
        assert_eq!((&*stomp.default_user, stomp.default_password.expose(), stomp.nack_requeue), ("u", "p", false));
        assert_eq!((stomp.max_frame_size.get(), web.binary, &*web.path), (5000, true, "/stomp"));
    }

    #[test]
    fn erlang_terms_become_options() {
        let advanced = r#"[{rabbitmq_stomp, [{default_user, [{login, "u"}, {passcode, "p"}]}, {tcp_listeners, [{"127.0.0.1", 1}]}]},
            {rabbitmq_web_stomp, [{tcp_config, [{ip, {127,0,0,1}}, {port, 2}]}]}]."#;
        let config = load(&[("enabled_plugins", "[rabbitmq_web_stomp]."), ("advanced.config", advanced)], &[]).config;
        assert_eq!((&*config.stomp.default_user, config.stomp.default_password.expose()), ("u", "p"));
        let addresses = [config.stomp.listen, config.web_stomp.listen];
        assert_eq!(addresses, ["127.0.0.1:1", "127.0.0.1:2"].map(|address| address.parse().ok()));
    }
}
