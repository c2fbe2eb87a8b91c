//! Turns a backup URL and its credentials into an `object_store` client.
//!
//! Without credentials the crate would ask the cloud's metadata service. So unless an instance role
//! is requested, it gets only the variables listed here, and only if they include a secret.

use super::keyring::read_text;
use super::{ArchiveError, Traffic, http};
use crate::config::{StoreAccess, StoreUrl};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use parking_lot::Mutex;
use rusd_transport::tls::{Connector, Settings};
use rusd_transport::{Dialer, ForwardProxy};
use std::collections::BTreeMap;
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
    ],
    role: &[
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_ROLE_ARN",
        "AWS_ROLE_SESSION_NAME",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ],
    hint: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
};

const GOOGLE: Provider = Provider {
    secrets: &["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT_KEY"],
    options: &["GOOGLE_BASE_URL"],
    role: &[],
    hint: "GOOGLE_APPLICATION_CREDENTIALS",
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

type Variables = BTreeMap<String, String>;

/// Builds the client. It sends no request.
pub fn store(
    access: &StoreAccess,
    traffic: Arc<Traffic>,
) -> Result<Arc<dyn ObjectStore>, ArchiveError> {
    let StoreUrl { scheme, bucket, endpoint, region, .. } = &access.url;
    let provider = match &scheme[..] {
        "file" => return Ok(Arc::new(LocalFileSystem::new().with_fsync(true))),
        "s3" => &AWS,
        "gs" => &GOOGLE,
        _ => &AZURE,
    };
    let mut variables = variables(access)?;
    if endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http:")) {
        variables.remove("AWS_CA_BUNDLE");
    }
    let given = |name: &&str| Some((name.to_lowercase(), variables.get(*name)?.clone()));
    if !access.instance_role && provider.secrets.iter().find_map(given).is_none() {
        return Err(ArchiveError::NoCredentials(provider.hint));
    }
    let role = if access.instance_role { provider.role } else { &[] };
    let options = [provider.secrets, provider.options, role].concat();
    // The crate panics on a header with other characters.
    let is_invalid = |name: &&&str| {
        HEADER_VARIABLES.contains(name)
            && variables
                .get(**name)
                .is_some_and(|value| !value.bytes().all(|at| at.is_ascii_graphic()))
    };
    if let Some(name) = options.iter().find(is_invalid) {
        let problem = "has a space, a control character or a character outside ASCII";
        return Err(ArchiveError::Settings(format!("{name} {problem}")));
    }
    let options = options.iter().filter_map(given);
    let client = http::Client::new(dialer(&variables)?, access.instance_role, traffic);
    // The callers retry for longer, and report the error meanwhile.
    let backoff = BackoffConfig::default();
    let retry = RetryConfig { backoff, max_retries: 3, retry_timeout: Duration::from_secs(15) };
    let invalid = |error: object_store::Error| ArchiveError::Settings(error.to_string());
    macro_rules! build {
        ($builder:expr, $overrides:expr) => {{
            let mut builder = $builder.with_http_connector(client).with_retry(retry);
            let overrides =
                $overrides.into_iter().filter_map(|(name, value): (&str, &Option<String>)| {
                    Some((name.to_owned(), value.clone()?))
                });
            for (name, value) in options.chain(overrides) {
                builder = builder.with_config(name.parse().map_err(invalid)?, value);
            }
            Arc::new(builder.build().map_err(invalid)?)
        }};
    }
    Ok(match &scheme[..] {
        "s3" => build!(
            AmazonS3Builder::new().with_bucket_name(bucket),
            [("aws_endpoint_url_s3", endpoint), ("aws_region", region)]
        ),
        "gs" => build!(
            GoogleCloudStorageBuilder::new().with_bucket_name(bucket),
            [("google_base_url", endpoint)]
        ),
        _ => build!(
            MicrosoftAzureBuilder::new().with_container_name(bucket),
            [("azure_storage_endpoint", endpoint)]
        ),
    })
}

fn dialer(variables: &Variables) -> Result<Dialer, ArchiveError> {
    let proxy = ForwardProxy::from_environment(|name| std::env::var(name).unwrap_or_default());
    let Some(bundle) = variables.get("AWS_CA_BUNDLE") else {
        return Ok(Dialer::default().with_proxy(proxy));
    };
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
    Ok(Dialer::new(tls).with_proxy(proxy))
}

/// The environment, overridden by the credentials file.
fn variables(access: &StoreAccess) -> Result<Variables, ArchiveError> {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.to_str()?.trim().to_owned()))
    };
    let mut variables: Variables = std::env::vars_os().filter_map(text).collect();
    if let Some(path) = &access.credentials_file {
        let parsed = parse(&read_text(path)?).map_err(|line| {
            let path = path.display();
            ArchiveError::Settings(format!("line {line} of {path} is not NAME=VALUE"))
        })?;
        // Parts of two credentials must not be mixed.
        for name in [AWS.secrets, GOOGLE.secrets, AZURE.secrets, &["AWS_SESSION_TOKEN"]].concat() {
            variables.remove(name);
        }
        variables.extend(parsed);
    }
    variables.retain(|_, value| !value.is_empty());
    Ok(variables)
}

/// Parses `NAME=VALUE` lines, the default profile of an AWS credentials file, or a Google service
/// account's JSON. Fails with the number of an invalid line, whose text may be a secret.
fn parse(text: &str) -> Result<Variables, usize> {
    if text.trim_start().starts_with('{') {
        return Ok([("GOOGLE_SERVICE_ACCOUNT_KEY".into(), text.into())].into());
    }
    let (mut variables, mut is_default) = (Variables::new(), true);
    for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if is_default && !line.is_empty() && !line.starts_with(['#', ';']) {
            let (name, value) = line.trim_start_matches("export ").split_once('=').ok_or(number)?;
            let name = match name.trim() {
                "region" => "AWS_REGION".into(),
                "endpoint_url" => "AWS_ENDPOINT_URL".into(),
                name => name.to_uppercase(),
            };
            variables.insert(name, value.trim().trim_matches(['"', '\'']).into());
        }
    }
    Ok(variables)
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
        ] {
            assert_eq!(parse(text).as_ref(), Ok(&expected), "{text}");
        }
        assert_eq!(parse("A=1\nsecret"), Err(2));
    }
}
