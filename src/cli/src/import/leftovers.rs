// SPDX-License-Identifier: Apache-2.0
//! Reports the directives that were not carried over, and knows which of them restrict access.

use super::directive::Section;
use super::report::Report;

/// What follows from doing without a directive.
#[derive(Clone, Copy)]
enum Loss {
    Harmless,
    /// The operator has to decide, but everything stays in force.
    Doubtful,
    ExposesListener,
    ExposesBridge,
}

use Loss::{Doubtful, ExposesBridge, ExposesListener, Harmless};

/// Reports and removes all that is left in a section. Returns whether its listeners or its bridge must be commented out.
pub(super) fn list(section: &mut Section, report: &mut Report) -> bool {
    let mut is_exposed = false;
    for line in section.0.drain(..) {
        let is_named = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => line.name.starts_with(prefix),
            None => line.name == pattern,
        };
        let row = ROWS
            .iter()
            .find(|(names, ..)| names.split(' ').any(is_named));
        let &(_, idle, loss, text) = row.expect("the last row matches every name");
        if idle.contains(&line.first_word()) {
            continue;
        }
        match loss {
            Harmless => report.note(&line, text),
            Doubtful => report.problem(&line, text),
            ExposesListener => report.problem(
                &line,
                format!("each listener that it applies to is commented out: {text}"),
            ),
            ExposesBridge => report.problem(&line, format!("the bridge is commented out: {text}")),
        }
        is_exposed |= matches!(loss, ExposesListener | ExposesBridge);
    }
    is_exposed
}

const ON: &[&str] = &["true", "1"];
const OFF: &[&str] = &["false", "0"];
const UNKNOWN: &str =
    "the directive is unknown, and may restrict access; correct it, or remove it if it does not";

/// Names, the values with which nothing is lost, the loss, and its explanation. The first row with a name counts.
#[rustfmt::skip]
const ROWS: &[(&str, &[&str], Loss, &str)] = &[
    ("plugin auth_plugin global_plugin plugin_use", &[], ExposesListener,
        "corqtt loads no plugins, and knows only mosquitto_password_file and mosquitto_acl_file with their files; set up an auth source, see docs/access.md"),
    ("plugin_load", &[], ExposesListener, "no listener uses this plugin; add plugin_use, or remove it"),
    ("password_file acl_file plugin_opt_password_file plugin_opt_acl_file", &[], ExposesListener,
        "another such file applies to the listener too, and mosquitto uses only the first that it loads; remove one"),
    ("enable_proxy_protocol", &[], ExposesListener, "corqtt must know the load balancers; name them in proxy-protocol-from"),
    ("proxy_protocol_v2_require_tls", OFF, ExposesListener, "corqtt does not ask how a client reached the load balancer; have that refuse plain MQTT"),
    ("accept_protocol_versions", &["3,4,5"], ExposesListener, "corqtt has one minimum-protocol-version for all listeners; set that"),
    ("psk_hint", &[], ExposesListener, "corqtt has no TLS-PSK; use certificates"),
    ("bind_interface", &[], ExposesListener, "corqtt binds to addresses; name the address of the interface"),
    ("clientid_prefixes", &[], ExposesListener, "corqtt admits every client id; use passwords"),
    ("use_subject_as_username", OFF, ExposesListener, "corqtt takes only the common name; change to use_identity_as_username"),
    ("tls_engine* tls_keyform", &["pem"], ExposesListener, "corqtt has no OpenSSL engines; put the key into a file"),
    ("disable_client_cert_date_checks", OFF, Doubtful, "corqtt refuses expired certificates; renew them, and remove the line"),
    ("global_max_clients", &["-1", "0"], Doubtful, "corqtt limits connections, not sessions; change to global_max_connections, or remove the line"),
    ("allow_zero_length_clientid", ON, Doubtful, "corqtt assigns an id to a client without one; remove the line to accept that"),

    ("certfile keyfile cafile capath tls_version require_certificate use_identity_as_username", OFF, Harmless,
        "unused: without both certfile and keyfile, the listener has no TLS with certificates"),
    ("crlfile", &[], Harmless, "unused, since the listener asks for no client certificate"),
    ("ciphers ciphers_tls1.3 dhparamfile", &[], Harmless, "corqtt offers a fixed set of ECDHE suites with AES-GCM and ChaCha20"),
    ("psk_file", &[], Harmless, "corqtt has no TLS-PSK"),
    ("auth_plugin_deny_special_chars", &[], Harmless, "corqtt loads no plugins"),
    ("http_dir", &[], Harmless, "corqtt serves no files; use a web server"),
    ("include_dir", &[], Harmless, "ignored in an included file, as in mosquitto"),
    ("pid_file", &[], Harmless, "corqtt stays in the foreground, and writes no pid file"),
    ("user", &[], Harmless, "corqtt does not change its user; start it as the user that it should run as"),
    ("autosave_*", &[], Harmless, "corqtt stores each change before it acknowledges it"),
    ("connection_messages log_* websockets_log_level", &[], Harmless, "log.level and log.format decide what corqtt logs"),
    ("auto_id_prefix listener_auto_id_prefix", &[], Harmless, "assigned client ids have corqtt's own form"),
    ("check_retain_source", OFF, Doubtful,
        "a retained message stays when its publisher loses access; remove the line to accept that"),
    ("max_inflight_bytes", OFF, Harmless, "corqtt limits the number of messages in flight, not their bytes"),
    ("queue_qos0_messages", OFF, Harmless, "corqtt queues no QoS 0 messages for offline clients"),
    ("upgrade_outgoing_qos", OFF, Harmless, "corqtt never raises the QoS of a message"),
    ("enable_control_api", OFF, Harmless, "corqtt has no $CONTROL topics; use the HTTP API"),
    ("max_topic_alias_broker packet_buffer_size retain_expiry_interval websockets_origin", &[], Harmless, "corqtt needs no such setting here"),
    ("allow_duplicate_messages set_tcp_nodelay websockets_headers_size retry_interval store_clean_interval", &[], Harmless,
        "corqtt has no such setting"),

    ("bridge_psk bridge_identity", &[], ExposesBridge, "corqtt has no TLS-PSK; use certificates"),
    ("bridge_require_ocsp", OFF, ExposesBridge, "corqtt checks no OCSP status; remove the line to accept that"),
    ("bridge_tls_version", &["tlsv1.2"], ExposesBridge, "corqtt offers TLS 1.3 and 1.2; remove the line to accept that"),
    ("bridge_bind_address", &[], ExposesBridge, "the routing table chooses the local address; add a route to the remote"),
    ("bridge_insecure", OFF, Doubtful,
        "corqtt verifies the host name; if the remote's certificate lacks it, name that certificate itself in tls.ca-cert"),
    ("bridge_certfile bridge_keyfile bridge_alpn", &[], Harmless,
        "unused: without bridge_cafile or bridge_capath, the bridge has no TLS"),
    ("bridge_attempt_unsubscribe", ON, Harmless, "corqtt unsubscribes only from rules that you have removed"),
    ("remote_password", &[], Harmless, "unused without remote_username"),
    ("local_clientid local_username local_password", &[], Harmless, "the local side of a bridge needs no login"),
    ("local_cleansession", OFF, Harmless, "outgoing QoS 1 and 2 messages always wait for the remote"),
    ("round_robin", OFF, Harmless, "corqtt prefers the first address"),
    ("restart_timeout", &[], Harmless, "corqtt reconnects after 1 to 30 s"),
    ("start_type idle_timeout threshold", &["automatic"], Harmless, "corqtt keeps a bridge connected at all times"),

    ("bridge_max_topic_alias bridge_receive_maximum bridge_reload_type bridge_tcp_keepalive bridge_tcp_user_timeout", &[], Harmless,
        "corqtt has no such setting"),

    ("bridge_*", &[], ExposesBridge, UNKNOWN),
    ("*", &[], ExposesListener, UNKNOWN),
];
