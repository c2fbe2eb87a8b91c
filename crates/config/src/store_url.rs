//! Backup URLs, and the files that are needed to use one.

use super::Flags;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::path::PathBuf;
use url::Url;

/// Why a backup URL is invalid. It is never repeated, because it may hold a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum StoreUrlError {
    #[error(
        "a backup URL is s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or \
         file:///ABSOLUTE/PATH"
    )]
    Syntax,
    #[error("a backup URL holds no credentials; put them in the environment or in a file")]
    Credentials,
    #[error(
        "the options of a backup URL are endpoint=http(s)://HOST:PORT and, for S3, region=NAME"
    )]
    Option,
}

/// A place in an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreUrl {
    /// `s3`, `gs`, `az` or `file`.
    pub scheme: String,
    /// The bucket or container; empty for `file`.
    pub bucket: String,
    /// The path in it, decoded.
    pub path: String,
    /// The option `endpoint`, for a server other than the provider's.
    pub endpoint: Option<String>,
    /// The option `region`.
    pub region: Option<String>,
}

impl StoreUrl {
    /// Whether an argument is meant as a URL, and not as a path.
    pub fn is_url(text: &str) -> bool {
        text.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'))
    }

    /// Parses a backup URL.
    ///
    /// # Errors
    /// It is invalid.
    pub fn parse(text: &str) -> Result<Self, StoreUrlError> {
        let url = Url::parse(text.trim()).ok().filter(|_| Self::is_url(text));
        let url = url.ok_or(StoreUrlError::Syntax)?;
        let has_credentials = |url: &Url| !url.username().is_empty() || url.password().is_some();
        if has_credentials(&url) {
            return Err(StoreUrlError::Credentials);
        }
        let (scheme, bucket) = (url.scheme(), url.host_str().unwrap_or_default());
        let path = percent_decode_str(url.path()).decode_utf8().or(Err(StoreUrlError::Syntax))?;
        let is_valid = match scheme {
            "file" => bucket.is_empty(),
            "s3" | "gs" | "az" => !bucket.is_empty() && url.port().is_none(),
            _ => false,
        };
        if !is_valid || url.fragment().is_some() || path.contains("//") {
            return Err(StoreUrlError::Syntax);
        }
        let (mut endpoint, mut region) = (None, None);
        for (name, value) in url.query_pairs() {
            let server =
                Url::parse(&value).ok().filter(|at| matches!(at.scheme(), "http" | "https"));
            match (&name[..], server) {
                ("endpoint", Some(server)) if has_credentials(&server) => {
                    return Err(StoreUrlError::Credentials);
                }
                ("endpoint", Some(_)) if scheme != "file" => endpoint = Some(value.into()),
                ("region", _)
                    if scheme == "s3" && value.bytes().all(|at| at.is_ascii_graphic()) =>
                {
                    region = Some(value.into())
                }
                _ => return Err(StoreUrlError::Option),
            }
        }
        Ok(Self {
            scheme: scheme.into(),
            bucket: bucket.into(),
            path: path.into(),
            endpoint,
            region,
        })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme, self.bucket, self.path)
    }
}

/// What is needed to read or write the backups at a URL.
#[derive(Clone, Debug)]
pub struct StoreAccess {
    /// The URL.
    pub url: StoreUrl,
    /// The file with the encryption keys.
    pub key_file: Option<PathBuf>,
    /// Whether objects may be unencrypted.
    pub plaintext: bool,
    /// A file with credentials, which override the environment's.
    pub credentials_file: Option<PathBuf>,
    /// Whether the machine's or pod's cloud identity may be used.
    pub instance_role: bool,
}

impl StoreAccess {
    /// The access that a member's flags give.
    pub fn of_member(url: StoreUrl, flags: &Flags) -> Self {
        let file =
            |flag: &str| Some(flags.text(flag)).filter(|path| !path.is_empty()).map(Into::into);
        Self {
            url,
            key_file: file("rusd-backup-key-file"),
            plaintext: flags.boolean("rusd-backup-plaintext"),
            credentials_file: file("rusd-backup-credentials-file"),
            instance_role: flags.boolean("rusd-backup-instance-role"),
        }
    }
}

#[test]
fn backup_urls_are_parsed_or_refused() {
    let url = StoreUrl::parse("s3://b/a%20b/?endpoint=http://127.0.0.1:9000&region=auto");
    let url = url.expect("valid");
    assert_eq!((&url.bucket[..], &url.path[..]), ("b", "/a b/"));
    assert_eq!(url.endpoint.zip(url.region), Some(("http://127.0.0.1:9000".into(), "auto".into())));
    for (text, error) in [
        ("/mnt/backup", StoreUrlError::Syntax),
        ("file://relative/path", StoreUrlError::Syntax),
        ("https://host/bucket", StoreUrlError::Syntax),
        ("s3://127.0.0.1:9000/bucket", StoreUrlError::Syntax),
        ("s3://key:secret@bucket", StoreUrlError::Credentials),
        ("s3://b?endpoint=http://key:secret@host", StoreUrlError::Credentials),
        ("s3://b?endpoint=host:9000", StoreUrlError::Option),
        ("s3://b?region=x%0A", StoreUrlError::Option),
        ("gs://b?region=x", StoreUrlError::Option),
    ] {
        assert_eq!(StoreUrl::parse(text), Err(error), "{text}");
    }
}
