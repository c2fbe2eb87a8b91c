//! `--config-file`: a YAML or JSON file whose keys are case-insensitive flag names. Unlike on the
//! command line, durations are integer nanoseconds, `log-outputs` is a list, TLS settings are in
//! nested blocks, and unknown keys are ignored.
//!
//! | file | contents |
//! |---|---|
//! | `types.rs` | the Go field types that etcd's error messages name |
//! | `advice.rs` | suggestions for unknown keys and mistyped values |
//!
//! etcd checks the types of all values first, then feature gates, then URLs, then the rest. The
//! first error in that order is the one reported.

mod advice;
mod types;

use super::error::{Diagnostic, ParseError};
use super::flag_values::{Flags, REPEATED};
use super::flags::{self, Flag, FlagKind};
use super::text::os_error_text;
use super::{suggestions, yaml};
use serde_json::{Map, Value};
use std::path::Path;
pub(super) use types::found;
use types::{go_field, go_type, text};

/// Flags that aren't keys in etcd's file format. Their values are ignored.
const NOT_IN_FILES: &[&str] = &[
    "config-file",
    "version",
    "discovery",
    "discovery-fallback",
    "discovery-proxy",
    "raft-read-timeout",
    "raft-write-timeout",
];

/// Allowed common names of client certificates, one per line. Only settable in a file.
pub(super) const CLIENT_NAMES: &str = "client-cert-allowed-cn";

/// Why a file is invalid. The messages are those of etcd and Go's JSON decoder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum FileError {
    #[error("open {0}: {1}")]
    Open(String, String),
    #[error("error converting YAML to JSON: {0}")]
    Yaml(String),
    #[error(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go \
         value of type embed.configYAML"
    )]
    NoMap { found: &'static str },
    #[error(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go \
         struct field {field} of type {kind}"
    )]
    Kind { found: String, field: String, kind: &'static str },
    #[error("unexpected error setting up {flag}: {error}")]
    Url { flag: &'static str, error: String },
    #[error("unexpected clusterState {0:?}")]
    ClusterState(String),
    #[error("{error}")]
    Value { error: String },
    /// Another variant, with a suggestion.
    #[error("{error}")]
    WithAdvice { error: Box<FileError>, advice: String },
}

impl FileError {
    fn with_advice(self, advice: Option<String>) -> Self {
        match advice {
            Some(advice) => Self::WithAdvice { error: self.into(), advice },
            None => self,
        }
    }
}

impl From<FileError> for ParseError {
    /// etcd validates URLs in a separate step and prints those errors as plain text.
    fn from(error: FileError) -> Self {
        let (error, advice) = match error {
            FileError::WithAdvice { error, advice } => (*error, Some(advice)),
            error => (error, None),
        };
        let diagnostic = Diagnostic::with(&error, advice);
        if matches!(error, FileError::Url { .. }) {
            Self::Bare(diagnostic)
        } else {
            Self::Config(diagnostic)
        }
    }
}

/// A file's contents after type checking.
#[derive(Default)]
struct Contents {
    flags: Flags,
    /// Values yet to be validated.
    values: Vec<(&'static Flag, String)>,
}

/// The order in which etcd validates values. Unlisted flags come last.
const CHECKED_FIRST: [&str; 8] = [
    "feature-gates",
    "listen-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
    "listen-metrics-urls",
    "cors",
];

/// Reads the file.
pub(super) fn read(path: &Path) -> Result<Flags, FileError> {
    let bytes = std::fs::read(path)
        .map_err(|error| FileError::Open(path.display().to_string(), os_error_text(&error)))?;
    let mut flags = parse(&bytes)?;
    flags.note(
        false,
        "loaded server configuration, other configuration command line flags and environment \
         variables will be ignored if provided",
        &path.display().to_string(),
    );
    Ok(flags)
}

fn parse(bytes: &[u8]) -> Result<Flags, FileError> {
    let mut repeated = Vec::new();
    // JSON escapes some characters as surrogate pairs, which YAML forbids.
    let document = yaml::read_noting(bytes, &mut repeated).or_else(|error| {
        let has_pair = bytes.windows(3).any(|escape| escape.eq_ignore_ascii_case(br"\ud"));
        serde_json::from_slice(bytes).ok().filter(|_| has_pair).ok_or(FileError::Yaml(error))
    });
    let document = match document? {
        Value::Null => Map::new(),
        Value::Object(map) => map,
        other => return Err(FileError::NoMap { found: found(&other) }),
    };
    let mut file = Contents::default();
    file.flags.from_file = true;
    for key in repeated {
        file.flags.note(true, REPEATED, &key);
    }
    for (key, value) in document {
        let key = fold(&key);
        match key.as_str() {
            "client-transport-security" => read_security(&mut file, &key, &value, "")?,
            "peer-transport-security" => read_security(&mut file, &key, &value, "peer-")?,
            "discovery-config" => read_registry(&mut file, &key, &value)?,
            "socket-options" => read_sockets(&mut file, &value)?,
            name if NOT_IN_FILES.contains(&name) => {}
            // Any string is accepted, since the value has no effect.
            "v2-deprecation" if value.is_string() || value.is_null() => {
                file.flags.note(true, flags::deprecation(&key).unwrap_or_default(), &key);
            }
            name => match block_of(name).filter(|_| flags::find(name).is_some()) {
                Some(block) => file.flags.note(
                    true,
                    &format!(
                        "ignoring misplaced key; in a configuration file it belongs in the block \
                     {block}"
                    ),
                    name,
                ),
                None => read_flag(&mut file, name, &value, None)?,
            },
        }
    }
    file.values.sort_by_key(|(flag, _)| {
        CHECKED_FIRST.iter().position(|name| *name == flag.name).unwrap_or(CHECKED_FIRST.len())
    });
    file.values.iter().try_for_each(|(flag, text)| set(&mut file.flags, flag, text))?;
    Ok(file.flags)
}

/// Folds case as Go's JSON decoder does, which also maps two non-ASCII letters to `s` and `k`.
pub(super) fn fold(name: &str) -> String {
    let fold = |character: char| match character {
        'ſ' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    };
    name.chars().map(fold).collect()
}

/// Stores a value if etcd would accept it.
fn set(flags: &mut Flags, flag: &Flag, text: &str) -> Result<(), FileError> {
    let to_file_error = |error| match flag.kind {
        // etcd names the wrong flag in this message.
        FlagKind::Urls if flag.name == "advertise-client-urls" => {
            FileError::Url { flag: "advertise-peer-urls", error }
        }
        FlagKind::Urls => FileError::Url { flag: flag.name, error },
        FlagKind::OneOf(_) if flag.name == "initial-cluster-state" => {
            FileError::ClusterState(text.into())
        }
        _ => FileError::Value { error },
    };
    flags.set(flag.name, text).map_err(|error| {
        to_file_error(error).with_advice(Some(suggestions::value(flag.name, flag.kind, text)))
    })
}

/// The keys of the two TLS blocks. Other keys are ignored there, even if valid elsewhere.
const SECURITY: [&str; 10] = [
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "allowed-cn",
    "allowed-hostname",
    "skip-client-san-verification",
];

fn read_security(
    file: &mut Contents,
    key: &str,
    block: &Value,
    prefix: &str,
) -> Result<(), FileError> {
    let block = match block {
        Value::Null => return Ok(()),
        Value::Object(block) => block,
        other => {
            let field = format!("configYAML.configJSON.{key}");
            return Err(FileError::Kind {
                found: found(other).into(),
                field,
                kind: "embed.securityConfig",
            });
        }
    };
    for (name, value) in block {
        let name = fold(name);
        let field = format!("securityConfig.configJSON.{key}.{name}");
        let flag = match name.as_str() {
            other if !SECURITY.contains(&other) => {
                let advice = suggestions::nearest(other, SECURITY)
                    .map(|name| format!("did you mean {name}?"));
                file.flags.note_with(
                    true,
                    &format!("ignoring unknown key in the block {key}"),
                    other,
                    advice,
                );
                continue;
            }
            "allowed-cn" if prefix.is_empty() => {
                read_client_names(&mut file.flags, value, field)?;
                continue;
            }
            "allowed-cn" => format!("{prefix}cert-allowed-cn"),
            "allowed-hostname" if prefix.is_empty() => "client-cert-allowed-hostname".into(),
            "allowed-hostname" => format!("{prefix}cert-allowed-hostname"),
            other => format!("{prefix}{other}"),
        };
        read_flag(file, &flag, value, Some(field))?;
    }
    Ok(())
}

/// Reads the allowed common names of clients. Only peers have an equivalent flag.
fn read_client_names(flags: &mut Flags, value: &Value, field: String) -> Result<(), FileError> {
    let wrong = |found: &Value| FileError::Kind {
        found: self::found(found).into(),
        field: field.clone(),
        kind: "[]string",
    };
    let names = match value {
        Value::Null => return Ok(()),
        Value::Array(names) => names
            .iter()
            .map(|name| name.as_str().ok_or_else(|| wrong(name)))
            .collect::<Result<Vec<_>, _>>()?,
        other => return Err(wrong(other)),
    };
    // A name may contain a comma or be empty.
    if !names.is_empty() {
        flags.file_only.insert(CLIENT_NAMES, names.join("\n"));
    }
    Ok(())
}

/// Returns the block in which a flag's key belongs. As in etcd, it is ignored elsewhere.
fn block_of(name: &str) -> Option<&'static str> {
    let has_prefix = |word: &str| name.starts_with(word);
    match name {
        "cert-file" | "key-file" | "trusted-ca-file" | "auto-tls" => {
            Some("client-transport-security")
        }
        _ if has_prefix("client-") => Some("client-transport-security"),
        _ if has_prefix("peer-") => Some("peer-transport-security"),
        _ if has_prefix("socket-") => Some("socket-options"),
        _ if has_prefix("discovery-") && !has_prefix("discovery-srv") => Some("discovery-config"),
        _ => None,
    }
}

fn read_sockets(file: &mut Contents, block: &Value) -> Result<(), FileError> {
    let path = "Config.socket-options";
    match block {
        Value::Null => Ok(()),
        Value::Object(block) => block.iter().try_for_each(|(name, value)| {
            let name = fold(name);
            read_flag(
                file,
                &format!("socket-{name}"),
                value,
                Some(format!("SocketOpts.{path}.{name}")),
            )
        }),
        other => Err(FileError::Kind {
            found: found(other).into(),
            field: format!("configYAML.{path}"),
            kind: "transport.SocketOpts",
        }),
    }
}

/// The blocks in and under `discovery-config`, each with its parent's Go type and its own.
const REGISTRY: [(&str, &str, &str); 4] = [
    ("discovery-config", "configYAML", "v3discovery.DiscoveryConfig"),
    ("discovery-config.client", "DiscoveryConfig", "clientv3.ConfigSpec"),
    ("discovery-config.client.secure", "ConfigSpec", "clientv3.SecureConfig"),
    ("discovery-config.client.auth", "ConfigSpec", "clientv3.AuthConfig"),
];

/// Reads one of those blocks recursively.
fn read_registry(file: &mut Contents, path: &str, value: &Value) -> Result<(), FileError> {
    let find = |path: &str| REGISTRY.iter().find(|(block, ..)| *block == path);
    let wrong = |outer: &str, kind| FileError::Kind {
        found: found(value).into(),
        field: format!("{outer}.Config.{path}"),
        kind,
    };
    if let Some(&(_, outer, kind)) = find(path) {
        return match value {
            Value::Null => Ok(()),
            Value::Object(block) => block.iter().try_for_each(|(name, value)| {
                read_registry(file, &format!("{path}.{}", fold(name)), value)
            }),
            _ => Err(wrong(outer, kind)),
        };
    }
    let (block, name) = path.rsplit_once('.').unwrap_or_default();
    let outer = find(block).and_then(|(.., kind)| kind.rsplit('.').next()).unwrap_or_default();
    let only_in_files = match path {
        "discovery-config.client.secure.server-name" => "discovery-server-name",
        "discovery-config.client.auth.token" => "discovery-user-token",
        _ => {
            let name = if name == "username" { "user" } else { name };
            return read_flag(
                file,
                &format!("discovery-{name}"),
                value,
                Some(format!("{outer}.Config.{path}")),
            );
        }
    };
    if !value.is_null() {
        let text = value.as_str().ok_or_else(|| wrong(outer, "string"))?;
        file.flags.file_only.insert(only_in_files, text.into());
    }
    Ok(())
}

/// Reads one flag. `field` is the Go field path of a nested key.
fn read_flag(
    file: &mut Contents,
    name: &str,
    value: &Value,
    field: Option<String>,
) -> Result<(), FileError> {
    let Some(flag) = flags::find(name) else {
        let advice = advice::suggest_key(name, field.is_some());
        file.flags.note_with(true, "ignoring unknown key in the configuration file", name, advice);
        return Ok(());
    };
    // A key without a value is unset, as in etcd's sample file.
    let text = text(flag, value).map_err(|found| {
        let error = FileError::Kind {
            found,
            field: field.unwrap_or_else(|| go_field(flag)),
            kind: go_type(flag),
        };
        error.with_advice(advice::suggest_value(flag, value))
    })?;
    let is_own_duration = flag.kind == FlagKind::Duration && flag.name.starts_with("rusd-");
    let text = text.map(|text| match value {
        Value::Number(number) if is_own_duration => {
            bare_duration(&mut file.flags, flag, &number.to_string(), text)
        }
        _ => text,
    });
    file.values.extend(text.map(|text| (flag, text)));
    Ok(())
}

/// Warns of a number without a unit, which is read as `text`, and returns the value to use. A
/// retention that would be below a day was probably meant in a larger unit, and deletes nothing.
fn bare_duration(flags: &mut Flags, flag: &Flag, number: &str, text: String) -> String {
    let duration = super::value::duration(&text).unwrap_or_default();
    if duration.is_zero() {
        return text;
    }
    let advice = Some(suggestions::value(flag.name, flag.kind, number));
    if flag.name == "rusd-backup-retention" && duration.as_secs() < 24 * 60 * 60 {
        let message = format!("{number} has no unit, so no backup expires");
        flags.note_with(true, &message, flag.name, advice);
        return "0".into();
    }
    let understood = rusd_gocompat::format_duration(duration);
    let message = format!("{number} has no unit, and is read as {understood}");
    flags.note_with(true, &message, flag.name, advice);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Flags, FileError> {
        super::parse(text.as_bytes())
    }

    #[test]
    fn names_are_matched_as_by_gos_json() {
        crate::rules::check("fields", |text| {
            // One of these keys belongs in a block.
            let in_block = text.to_lowercase().ends_with(": true")
                || text.ends_with("yes")
                || text.ends_with("on");
            let flags = parse(&if in_block {
                format!("peer-transport-security: {{{text}}}")
            } else {
                text.into()
            })
            .map_err(|error| error.to_string())?;
            let text = |name: &str| if flags.is_set(name) { flags.text(name) } else { "" };
            let skip = flags.boolean("peer-skip-client-san-verification");
            Ok(
                serde_json::json!({"name": text("name"), "data-dir": text("data-dir"), "skip-client-san-verification": skip}),
            )
        });
    }

    #[test]
    fn errors_are_found_in_etcds_order() {
        let diagnostic = |text: &str| parse(text).expect_err(text).to_string();
        assert!(
            diagnostic("advertise-client-urls: foo\nname: 5")
                .ends_with("configYAML.Config.name of type string")
        );
        assert!(
            diagnostic("advertise-client-urls: foo\nfeature-gates: x")
                .contains("missing bool value")
        );
        assert!(diagnostic("advertise-client-urls: foo\nlisten-peer-urls: bar").ends_with(": bar"));
    }

    #[test]
    fn yaml_and_json_are_read() {
        let flags = parse(
            "name: 'x y'\nheartbeat-interval: 50\npre-vote: false\nlog-outputs: [stderr]\n\
             watch-progress-notify-interval: 5000000000\nlisten-peer-urls: \
             http://127.0.0.1:1,http://127.0.0.1:2\nwhat: ever\ndata-dir:\n\
             client-transport-security:\n  cert-file:\n",
        )
        .expect("YAML");
        assert_eq!(
            (flags.text("name"), flags.uint("heartbeat-interval"), flags.boolean("pre-vote")),
            ("x y", 50, false)
        );
        assert_eq!(flags.duration("watch-progress-notify-interval").as_secs(), 5);
        assert_eq!((flags.urls("listen-peer-urls").len(), flags.is_set("data-dir")), (2, false));
        assert_eq!(parse("{\"name\": \"j\"}").expect("JSON").text("name"), "j");
        assert_eq!(parse("").expect("nothing").text("name"), "default");
    }

    #[test]
    fn own_durations_take_days_and_distrust_bare_numbers() {
        let name = "rusd-backup-retention";
        let read = |text: &str| parse(&format!("{name}: {text}"));
        for (text, hours) in [("7d", 168), ("1d12h", 36), ("0.5d", 12), ("0", 0)] {
            let flag = Flags::read(&[format!("--{name}={text}")], &[]);
            let variable = Flags::read(&[], &[("ETCD_RUSD_BACKUP_RETENTION".into(), text.into())]);
            for flags in [read(text).expect(text), flag.expect(text), variable.expect(text)] {
                assert_eq!(flags.duration(name).as_secs(), hours * 3600, "{text}");
            }
        }
        for text in ["7", "168", "2592000000"] {
            let flags = read(text).expect(text);
            assert!(flags.duration(name).is_zero() && flags.notices[0].warn, "{text}");
        }
        for text in ["'7'", "d", "-1d", "1h1d", "1d2", "9999999d"] {
            assert!(read(text).is_err(), "{text}");
        }
        for (flags, read_as) in [(read("604800"), "168h"), (parse("rusd-backup-interval: 6"), "6s")]
        {
            let notice = &flags.expect("accepted").notices[0];
            assert!(notice.warn && notice.message.contains(read_as), "{notice:?}");
        }
        assert!(Flags::read(&["--corrupt-check-time=1d".into()], &[]).is_err(), "as in etcd");
    }

    #[test]
    fn of_two_keys_the_last_counts() {
        assert_eq!(parse("name: a\nname: b\n").expect("YAML").text("name"), "b");
    }

    #[test]
    fn a_block_has_only_its_own_keys() {
        let flags = parse(
            "client-transport-security: {force-new-cluster: true, data-dir: x, allowed-cn: [a, \
             b]}\n",
        )
        .expect("YAML");
        assert!(!flags.boolean("force-new-cluster") && !flags.is_set("data-dir"));
        assert_eq!(flags.file_only[CLIENT_NAMES], "a\nb");
        assert!(parse("client-transport-security: {allowed-cn: a}\n").is_err());
    }

    #[test]
    fn allowed_cn_restricts_clients() {
        use rusd_transport::tls::Allowed;
        let allowed = |names: &str| {
            let flags = parse(&format!("client-transport-security: {{allowed-cn: {names}}}\n"))
                .expect("YAML");
            crate::Config::new(&flags).expect("a config").security.clients.settings.allowed
        };
        assert_eq!(
            allowed("[apiserver, 'ops,admin']"),
            Allowed::CommonNames(vec!["apiserver".into(), "ops,admin".into()])
        );
        assert_eq!(
            allowed("['']"),
            Allowed::CommonNames(vec![String::new()]),
            "an empty name is not a wildcard"
        );
        assert_eq!(allowed("[]"), Allowed::All);
    }

    #[test]
    fn block_keys_are_ignored_at_the_top_level() {
        let flags = parse(
            "client-cert-auth: true\ncert-file: x\npeer-cert-file: x\nsocket-reuse-port: true\n\
             socket-options: {reuse-address: true}\npeer-transport-security: \
             {skip-client-san-verification: true}\n",
        )
        .expect("YAML");
        for name in ["client-cert-auth", "cert-file", "peer-cert-file", "socket-reuse-port"] {
            assert!(
                !flags.is_set(name) && flags.notices.iter().any(|notice| notice.subject == name),
                "{name}"
            );
        }
        assert!(
            flags.boolean("socket-reuse-address")
                && flags.boolean("peer-skip-client-san-verification")
        );
    }

    #[test]
    fn a_registry_has_a_block_of_its_own() {
        let flags = parse(
            "discovery-token: ignored\ndiscovery-srv-name: x\ndiscovery-config:\n  token: t\n  \
             client:\n    endpoints: [b, a]\n    request-timeout: 1000000000\n    secure: \
             {cacert: ca, server-name: s, insecure-transport: false}\n    auth: {username: u, \
             token: jwt}\n",
        )
        .expect("YAML");
        let texts = [
            "token",
            "endpoints",
            "request-timeout",
            "cacert",
            "insecure-transport",
            "user",
            "srv-name",
        ];
        let texts = texts.map(|name| flags.text(&format!("discovery-{name}")));
        assert_eq!(texts, ["t", "b,a", "1000000000ns", "ca", "false", "u", "x"]);
        assert_eq!(
            (
                &flags.file_only["discovery-server-name"][..],
                &flags.file_only["discovery-user-token"][..]
            ),
            ("s", "jwt")
        );
        assert!(flags.notices.iter().any(|notice| notice.subject == "discovery-token"));
    }

    #[test]
    fn a_bad_file_is_rejected_with_gos_messages() {
        let diagnostic = |text: &str| parse(text).expect_err(text).to_string();
        let json = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
        assert!(diagnostic("name: [").starts_with("error converting YAML to JSON: yaml: "));
        for (text, rest) in [
            (
                "heartbeat-interval: soon",
                "string into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            (
                "heartbeat-interval: \"100\"",
                "string into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            ("name: 5", "number into Go struct field configYAML.Config.name of type string"),
            (
                "snapshot-count: 1.5",
                "number 1.5 into Go struct field configYAML.Config.snapshot-count of type uint64",
            ),
            (
                "snapshot-count: -3",
                "number -3 into Go struct field configYAML.Config.snapshot-count of type uint64",
            ),
            (
                "log-outputs: stderr",
                "string into Go struct field configYAML.Config.log-outputs of type []string",
            ),
            (
                "corrupt-check-time: 5s",
                "string into Go struct field configYAML.Config.corrupt-check-time of type \
                 time.Duration",
            ),
            (
                "listen-peer-urls: 5",
                "number into Go struct field configYAML.configJSON.listen-peer-urls of type string",
            ),
            (
                "client-transport-security: {client-cert-auth: x}",
                "string into Go struct field \
                 securityConfig.configJSON.client-transport-security.client-cert-auth of type \
                 bool",
            ),
            (
                "socket-options: x",
                "string into Go struct field configYAML.Config.socket-options of type \
                 transport.SocketOpts",
            ),
            (
                "socket-options: {reuse-port: x}",
                "string into Go struct field SocketOpts.Config.socket-options.reuse-port of \
                 type bool",
            ),
            (
                "discovery-config: x",
                "string into Go struct field configYAML.Config.discovery-config of type \
                 v3discovery.DiscoveryConfig",
            ),
            (
                "discovery-config: {client: {secure: 5}}",
                "number into Go struct field ConfigSpec.Config.discovery-config.client.secure \
                 of type clientv3.SecureConfig",
            ),
            (
                "discovery-config: {client: {auth: {username: 5}}}",
                "number into Go struct field \
                 AuthConfig.Config.discovery-config.client.auth.username of type string",
            ),
            (
                "discovery-config: {client: {endpoints: x}}",
                "string into Go struct field \
                 ConfigSpec.Config.discovery-config.client.endpoints of type []string",
            ),
            (
                "discovery-config: {token: 5}",
                "number into Go struct field DiscoveryConfig.Config.discovery-config.token of \
                 type string",
            ),
            ("- a", "array into Go value of type embed.configYAML"),
        ] {
            assert_eq!(diagnostic(text), format!("{json} {rest}"));
        }
        assert_eq!(diagnostic("initial-cluster-state: foo"), "unexpected clusterState \"foo\"");
        assert_eq!(
            diagnostic("feature-gates: LeaseCheckpoin=true"),
            "unrecognized feature gate: LeaseCheckpoin"
        );
        let url = "unexpected error setting up listen-peer-urls: URL scheme must be http, https, \
             unix, or unixs: foo";
        let ParseError::Bare(diagnostic) =
            ParseError::from(parse("listen-peer-urls: foo").expect_err("no URL"))
        else {
            panic!("{url}")
        };
        assert_eq!(diagnostic.message, url);
        assert_eq!(
            parse("peer-transport-security:\n  cert-file: x\n")
                .expect("YAML")
                .text("peer-cert-file"),
            "x"
        );
        assert_eq!(
            parse("quota-backend-bytes: 1e9").expect("a whole number").int("quota-backend-bytes"),
            1_000_000_000
        );
    }

    #[test]
    fn json_may_escape_a_character_as_a_surrogate_pair() {
        let flags = super::parse(br#"{"name": "\ud83d\ude00"}"#).expect("valid JSON");
        assert_eq!(flags.text("name"), "\u{1f600}");
    }
}
