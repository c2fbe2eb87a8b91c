//! Turns a backup URL and its credentials into an `object_store` client.
//!
//! Without credentials the crate would ask the cloud's metadata service. So unless an instance role
//! is requested, it gets only the variables listed here, and only if they include a secret.

use super::federation::ExternalAccount;
use super::keyring::read_text;
use super::{ArchiveError, Traffic, http};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ObjectStore, PutMode, RetryConfig};
use parking_lot::Mutex;
use rusd_config::{StoreAccess, StoreUrl};
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The variables of one provider. In lower case they are `object_store`'s option names.
struct Provider {
    /// One of these is needed.
    secrets: &'static [&'static str],
    options: &'static [&'static str],
    /// Used only with an instance role.
    role: &'static [&'static str],
    /// Names the secrets in a message.
    hint: &'static str,
    /// The variables that the URL's option `endpoint` overrides.
    endpoints: &'static [&'static str],
}

const AWS: Provider = Provider {
    secrets: &["AWS_SECRET_ACCESS_KEY"],
    options: &[
        "AWS_ACCESS_KEY_ID",
        "AWS_SESSION_TOKEN",
        "AWS_DEFAULT_REGION",
        "AWS_REGION",
        "AWS_ENDPOINT",
        "AWS_ENDPOINT_URL",
        "AWS_ENDPOINT_URL_S3",
        "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
        "AWS_SERVER_SIDE_ENCRYPTION",
        "AWS_SSE_KMS_KEY_ID",
        "AWS_CHECKSUM_ALGORITHM",
        "AWS_DISABLE_BULK_DELETE",
    ],
    role: &[
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_ENDPOINT_URL_STS",
        "AWS_ROLE_ARN",
        "AWS_ROLE_SESSION_NAME",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ],
    hint: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    endpoints: &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
};

const GOOGLE: Provider = Provider {
    secrets: &["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT_KEY"],
    options: &["GOOGLE_BASE_URL"],
    role: &[],
    hint: "GOOGLE_APPLICATION_CREDENTIALS",
    endpoints: &["GOOGLE_BASE_URL"],
};

const AZURE: Provider = Provider {
    secrets: &["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_TOKEN", "AZURE_CLIENT_SECRET"],
    options: &[
        "AZURE_STORAGE_ACCOUNT_NAME",
        "AZURE_STORAGE_ENDPOINT",
        "AZURE_CLIENT_ID",
        "AZURE_TENANT_ID",
        "AZURE_AUTHORITY_HOST",
    ],
    role: &["AZURE_FEDERATED_TOKEN_FILE"],
    hint: "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
    endpoints: &["AZURE_STORAGE_ENDPOINT"],
};

/// The variables whose values are sent in HTTP headers.
const HEADER_VARIABLES: [&str; 6] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_SSE_KMS_KEY_ID",
    "AZURE_STORAGE_ACCOUNT_NAME",
];

/// The variables whose values are the start of a URL.
const URL_VARIABLES: [&str; 8] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "GOOGLE_BASE_URL",
    "AZURE_STORAGE_ENDPOINT",
    "AZURE_AUTHORITY_HOST",
];

type Variables = BTreeMap<String, String>;

/// A client, and whether it puts conditionally.
pub type UploadMethod = (Arc<dyn ObjectStore>, PutMode);

/// Builds the clients, the one with the safest uploads first. It sends no request.
pub fn store(
    access: &StoreAccess,
    traffic: Arc<Traffic>,
) -> Result<Vec<UploadMethod>, ArchiveError> {
    let both_modes = |store: Arc<dyn ObjectStore>| {
        vec![(store.clone(), PutMode::Create), (store, PutMode::Overwrite)]
    };
    let StoreUrl { scheme, bucket, endpoint, region, .. } = &access.url;
    let provider = match &scheme[..] {
        "file" => return Ok(both_modes(Arc::new(LocalFileSystem::new().with_fsync(true)))),
        "s3" => &AWS,
        "gs" => &GOOGLE,
        _ => &AZURE,
    };
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.to_str()?.trim().to_owned()))
    };
    let mut variables = variables(access, std::env::vars_os().filter_map(text).collect())?;
    variables.extend(region.clone().map(|region| ("AWS_REGION".into(), region)));
    if let Some(endpoint) = endpoint {
        variables.extend(provider.endpoints.iter().map(|name| ((*name).into(), endpoint.clone())));
        if endpoint.starts_with("http:") {
            variables.remove("AWS_CA_BUNDLE");
        }
    }
    if !access.instance_role && !provider.secrets.iter().any(|name| variables.contains_key(*name)) {
        return Err(ArchiveError::NoCredentials(provider.hint));
    }
    let variable = |name: &str| variables.get(name).cloned().unwrap_or_default();
    let client = http::Client::new(dialer(&variables)?, variable, access.instance_role, traffic);
    let role = if access.instance_role { provider.role } else { &[] };
    let options = [provider.secrets, provider.options, role].concat();
    variables.retain(|name, _| options.contains(&&name[..]));
    validate(&variables, provider, bucket)?;
    // `http` retries. This is left for an error in the body of a successful response.
    let backoff = BackoffConfig::default();
    let retry = RetryConfig { backoff, max_retries: 30, retry_timeout: Duration::from_secs(180) };
    let invalid = |error: object_store::Error| ArchiveError::Settings(error.to_string());
    macro_rules! build {
        ($builder:expr) => {{
            let mut builder =
                $builder.with_http_connector(client.clone()).with_retry(retry.clone());
            for (name, value) in &variables {
                builder = builder.with_config(name.to_lowercase().parse().map_err(invalid)?, value);
            }
            Arc::new(builder.build().map_err(invalid)?)
        }};
    }
    Ok(match &scheme[..] {
        "s3" => {
            let s3 = AmazonS3Builder::new().with_bucket_name(bucket);
            let checked = build!(s3.clone().with_checksum_algorithm(Checksum::SHA256));
            [both_modes(checked), both_modes(build!(s3))].concat()
        }
        "gs" => {
            let mut google = GoogleCloudStorageBuilder::new().with_bucket_name(bucket);
            let key = match (variables.get(GOOGLE.secrets[1]), variables.get(GOOGLE.secrets[0])) {
                (None, Some(path)) => read_text(path.as_ref())?,
                (key, _) => key.cloned().unwrap_or_default(),
            };
            if let Some(account) = ExternalAccount::parse(&key, client.clone())? {
                variables.retain(|name, _| !GOOGLE.secrets.contains(&&name[..]));
                google = google.with_credentials(Arc::new(account));
            }
            both_modes(build!(google))
        }
        _ => both_modes(build!(MicrosoftAzureBuilder::new().with_container_name(bucket))),
    })
}

/// Refuses what is no valid header or URL, on which the crate would panic.
fn validate(variables: &Variables, provider: &Provider, bucket: &str) -> Result<(), ArchiveError> {
    let is_url = |text: &str| {
        url::Url::parse(text).is_ok()
            && text
                .parse()
                .is_ok_and(|uri: ::http::Uri| matches!(uri.scheme_str(), Some("http" | "https")))
    };
    let has_user =
        |text: &str| url::Url::parse(text).is_ok_and(|url| url.authority().contains('@'));
    let has_endpoint = provider.endpoints.iter().any(|name| variables.contains_key(*name));
    for (name, value) in variables {
        let is_header = HEADER_VARIABLES.contains(&&name[..]);
        let is_in_host =
            !has_endpoint && (name.ends_with("_REGION") || name.ends_with("_ACCOUNT_NAME"));
        let is_placeholder = ["${", "$(", "{{"].iter().any(|start| value.starts_with(start));
        let problem = if is_placeholder && value.ends_with(['}', ')']) {
            "holds a placeholder; nothing is expanded in a credentials file"
        } else if value.starts_with(['“', '‘', '„']) {
            "is in typographic quotes; write it without them"
        } else if is_header && !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            "has a space, a control character or a character outside ASCII"
        } else if URL_VARIABLES.contains(&&name[..]) && !is_url(value) {
            "is not a valid endpoint: write https://HOST:PORT or http://HOST:PORT"
        } else if URL_VARIABLES.contains(&&name[..]) && has_user(value) {
            "holds a user or a password; credentials have their own variables"
        } else if is_in_host && !is_url(&format!("https://{value}.test")) {
            "can't be part of a host name"
        } else {
            continue;
        };
        return Err(ArchiveError::Settings(format!("{name} {problem}")));
    }
    if !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._$%".contains(&byte)) {
        return Err(ArchiveError::Settings("the bucket's name has an invalid character".into()));
    }
    Ok(())
}

fn dialer(variables: &Variables) -> Result<Dialer, ArchiveError> {
    let Some(bundle) = variables.get("AWS_CA_BUNDLE") else { return Ok(Dialer::default()) };
    // The connector reloads the file when it changes. A new one would log its warnings again.
    static LAST: Mutex<Option<(String, Arc<Connector>)>> = Mutex::new(None);
    let mut last = LAST.lock();
    let tls = match last.take().filter(|(path, _)| path == bundle) {
        Some((_, tls)) => tls,
        None => {
            Connector::new(&Settings { trusted_ca: Some(bundle.into()), ..Settings::default() })
                .map_err(|error| ArchiveError::Settings(error.to_string()))?
                .into()
        }
    };
    *last = Some((bundle.clone(), tls.clone()));
    Ok(Dialer::new(tls))
}

/// The environment, overridden by the credentials file.
fn variables(access: &StoreAccess, mut variables: Variables) -> Result<Variables, ArchiveError> {
    variables.retain(|_, value| !value.is_empty());
    let profile = variables.get("AWS_PROFILE").filter(|_| access.url.scheme == "s3");
    let shared = variables.get("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from).or_else(|| {
        profile.and(variables.get("HOME")).map(|home| format!("{home}/.aws/credentials").into())
    });
    let needs_keys = access.url.scheme == "s3"
        && !access.instance_role
        && !variables.contains_key(AWS.secrets[0]);
    if let Some(path) = access.credentials_file.clone().or(shared.filter(|_| needs_keys)) {
        let text = read_text(&path)?.replace("\r\n", "\n").replace('\r', "\n");
        let sections: Vec<&str> = text.lines().filter_map(section).collect();
        // The shell's profile may be meant for another file than the one that a flag names.
        let applies = |name: &&str| access.credentials_file.is_none() || sections.contains(name);
        let profile = profile.map(String::as_str).filter(applies).unwrap_or("default");
        if profile != "default" && !sections.contains(&profile) {
            let problem = format!("{} has no profile {profile:?} (AWS_PROFILE)", path.display());
            return Err(ArchiveError::Settings(problem));
        }
        let (parsed, unused) = parse(&text, profile).map_err(|line| {
            let path = path.display();
            ArchiveError::Settings(format!("line {line} of {path} is not NAME=VALUE"))
        })?;
        let endpoints = [AWS.endpoints, GOOGLE.endpoints, AZURE.endpoints].concat();
        let has_endpoint = endpoints.iter().any(|name| parsed.contains_key(*name));
        report_unused(&path, &unused, has_endpoint || access.url.endpoint.is_some())?;
        variables.retain(|name, _| !has_endpoint || !endpoints.contains(&&name[..]));
        // Parts of two credentials must not be mixed.
        for name in [AWS.secrets, GOOGLE.secrets, AZURE.secrets, &["AWS_SESSION_TOKEN"]].concat() {
            variables.remove(name);
        }
        variables.extend(parsed);
    }
    variables.retain(|_, value| !value.is_empty());
    Ok(variables)
}

/// A line of a credentials file that has no effect. Even its name may be part of a secret.
#[derive(Debug, PartialEq, Eq)]
struct UnusedLine {
    number: usize,
    may_be_endpoint: bool,
}

/// Warns of unused lines. Fails if signed requests might go to the wrong server.
fn report_unused(
    path: &Path,
    lines: &[UnusedLine],
    has_endpoint: bool,
) -> Result<(), ArchiveError> {
    let path = path.display();
    if let Some(line) = lines.iter().find(|line| line.may_be_endpoint && !has_endpoint) {
        return Err(ArchiveError::Settings(format!(
            "line {} of {path} has an unknown name; an endpoint is AWS_ENDPOINT_URL, \
             GOOGLE_BASE_URL or AZURE_STORAGE_ENDPOINT",
            line.number
        )));
    }
    // A member reads the file again for each connection.
    static LAST: Mutex<String> = Mutex::new(String::new());
    let numbers: Vec<_> = lines.iter().map(|line| format!("line {}", line.number)).collect();
    let warning = format!(
        "ignoring {} of {path}: unknown or repeated name, or an empty endpoint",
        numbers.join(", ")
    );
    if std::mem::replace(&mut *LAST.lock(), warning.clone()) != warning && !lines.is_empty() {
        // Most commands have no log.
        if tracing::dispatcher::has_been_set() {
            tracing::warn!("{warning}");
        } else {
            let _ = writeln!(std::io::stderr(), "Warning: {warning}");
        }
    }
    Ok(())
}

/// The variable that a name in a file stands for. AWS profiles omit the prefix.
fn known_name(name: &str) -> Option<&'static str> {
    let providers = [AWS, GOOGLE, AZURE].map(|one| [one.secrets, one.options, one.role].concat());
    let connection = ["AWS_CA_BUNDLE", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"];
    let mut known = providers.into_iter().flatten().chain(connection);
    known.find(|known| *known == name || known.strip_prefix("AWS_") == Some(name))
}

/// The AWS profile that a line begins.
fn section(line: &str) -> Option<&str> {
    let name = line.trim().strip_prefix('[')?.split(']').next()?;
    Some(name.trim().trim_start_matches("profile "))
}

/// Parses `NAME=VALUE` lines, one profile of an AWS credentials file, or the JSON of a Google
/// account. Fails with the number of an invalid line, whose text may be a secret.
fn parse(text: &str, profile: &str) -> Result<(Variables, Vec<UnusedLine>), usize> {
    if text.trim_start().starts_with('{') {
        return Ok(([("GOOGLE_SERVICE_ACCOUNT_KEY".into(), text.into())].into(), Vec::new()));
    }
    let (mut variables, mut is_chosen) = (Variables::new(), true);
    let mut unused = Vec::new();
    let mut numbers = BTreeMap::new();
    for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
        if let Some(name) = section(line) {
            is_chosen = name == profile;
        } else if is_chosen && !line.is_empty() && !line.starts_with(['#', ';']) {
            let (name, value) = line.trim_start_matches("export ").split_once('=').ok_or(number)?;
            let name = name.trim().to_uppercase();
            let value = value_of(value);
            if value.is_empty() && known_name(&name).is_some_and(|it| URL_VARIABLES.contains(&it)) {
                // A template has left it empty. That must not override an endpoint that is set.
                unused.push(UnusedLine { number, may_be_endpoint: false });
            } else if let Some(name) = known_name(&name) {
                let earlier = numbers.insert(name, number);
                unused.extend(earlier.map(|number| UnusedLine { number, may_be_endpoint: false }));
                variables.insert(name.into(), value.into());
            } else if !value.is_empty() {
                let may_be_endpoint = name.contains("ENDPOINT")
                    || value.starts_with("http")
                        && value.contains("://")
                        && !name.ends_with("_PROXY");
                unused.push(UnusedLine { number, may_be_endpoint });
            }
        }
    }
    Ok((variables, unused))
}

/// The value after a `=`, without its quotes and a comment behind it. As in a shell, a comment
/// begins only after a space, so `a#b` is a value.
fn value_of(text: &str) -> &str {
    let is_comment = |rest: &str| {
        rest.starts_with(char::is_whitespace) && rest.trim_start().starts_with(['#', ';'])
    };
    for quote in ['"', '\''] {
        if let Some((quoted, rest)) =
            text.trim().strip_prefix(quote).and_then(|it| it.split_once(quote))
            && (rest.is_empty() || rest == ";" || is_comment(rest))
        {
            return quoted;
        }
    }
    // In `NAME = #secret`, as in an AWS profile, the value itself begins with that character.
    let value = if text.trim_start().starts_with("# ") { "" } else { text.trim() };
    let comment = value.char_indices().find(|(at, _)| is_comment(&value[*at..]));
    value[..comment.map_or(value.len(), |(at, _)| at)].trim_matches(['"', '\''])
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::aws::AmazonS3ConfigKey;
    use object_store::azure::AzureConfigKey;
    use object_store::gcp::GoogleConfigKey;

    #[test]
    fn the_crate_knows_every_variable() {
        fn check<Key: std::str::FromStr>(provider: &Provider) {
            for name in [provider.secrets, provider.options, provider.role].concat() {
                assert!(name.to_lowercase().parse::<Key>().is_ok(), "{name}");
            }
        }
        check::<AmazonS3ConfigKey>(&AWS);
        check::<GoogleConfigKey>(&GOOGLE);
        check::<AzureConfigKey>(&AZURE);
    }

    #[test]
    fn credentials_are_read_from_env_files_and_aws_profiles() {
        let expected: Variables = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b=")]
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        for text in [
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b=",
            "# keys\r\nexport AWS_ACCESS_KEY_ID=\"a\"\r\n\r\nexport AWS_SECRET_ACCESS_KEY='b='\r\n",
            "[default]\naws_access_key_id = a\naws_secret_access_key = b=\n[x]\nregion = r\n",
            "AWS_ACCESS_KEY_ID=a # old\nAWS_SECRET_ACCESS_KEY=\"b=\"\t# it's new",
            "aws_access_key_id = a ; old\naws_secret_access_key = 'b=';",
        ] {
            assert_eq!(parse(text, "default"), Ok((expected.clone(), Vec::new())), "{text}");
        }
        assert_eq!(parse("A=1\nsecret", "default"), Err(2));
    }

    #[test]
    fn only_a_comment_is_cut_from_a_value() {
        let values = ["a#b;c", " #a", "'a # b'", " # none", "{\"a\": \"b\"}"].map(value_of);
        assert_eq!(values, ["a#b;c", "#a", "a # b", "", "{\"a\": \"b\"}"]);
    }

    #[test]
    fn an_empty_endpoint_overrides_none() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "AWS_ACCESS_KEY_ID=a\nAWS_ENDPOINT_URL=\n").expect("written");
        let url = StoreUrl::parse("s3://b").expect("a URL");
        let mut access =
            StoreAccess::of_member(url, &rusd_config::Flags::read(&[], &[]).expect("defaults"));
        access.credentials_file = Some(file.path().into());
        let environment = [("AWS_ENDPOINT_URL".into(), "http://127.0.0.1:1".into())];
        let read = variables(&access, environment.into()).expect("it is read");
        assert_eq!(read["AWS_ENDPOINT_URL"], "http://127.0.0.1:1");
    }

    #[test]
    fn aws_profile_chooses_the_credentials() {
        let home = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(home.path().join(".aws")).expect("a directory");
        let text = "[default]\naws_secret_access_key=a\n[backup]\naws_secret_access_key=b\n";
        std::fs::write(home.path().join(".aws/credentials"), text).expect("written");
        let url = StoreUrl::parse("s3://b?endpoint=http://127.0.0.1:1").expect("a URL");
        let access =
            StoreAccess::of_member(url, &rusd_config::Flags::read(&[], &[]).expect("defaults"));
        let read = |profile: &str| {
            let home = ("HOME".into(), home.path().display().to_string());
            variables(&access, [home, ("AWS_PROFILE".into(), profile.into())].into())
        };
        assert_eq!(read("backup").expect("a profile")["AWS_SECRET_ACCESS_KEY"], "b");
        assert!(!read("").expect("no file is read").contains_key("AWS_SECRET_ACCESS_KEY"));
        assert!(read("other").is_err_and(|error| error.to_string().contains("no profile")));
    }

    #[test]
    fn a_variable_that_makes_no_url_is_named() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
            ("AWS_ENDPOINT", "localhost:9000"),
            ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:99999"),
            ("AWS_ENDPOINT_URL_STS", "http://127.0.0.1/a b"),
            ("AWS_ENDPOINT_URL", "http://user:password@127.0.0.1:9000"),
            ("AWS_REGION", "<region>"),
            ("AWS_SECRET_ACCESS_KEY", "${SECRET}"),
            ("AWS_SECRET_ACCESS_KEY", "“secret”"),
        ] {
            let checked = validate(&[(name.into(), value.into())].into(), &AWS, "b");
            assert!(checked.is_err_and(|error| error.to_string().contains(name)), "{name}");
        }
    }
}
