//! Google's workload identity federation (`external_account` files), which `object_store` lacks.
//!
//! A token of another identity provider, from a file or a URL, is exchanged for a Google token
//! (RFC 8693), and optionally that one for a service account's.

use super::ArchiveError;
use super::http::Client;
use super::keyring::read_text;
use async_trait::async_trait;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::{Builder, Request};
use object_store::CredentialProvider;
use object_store::client::HttpService;
use object_store::gcp::GcpCredential;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The lifetime of a service account's token. Any token is renewed after half of its lifetime.
const MAX_LIFETIME_SECS: u64 = 3600;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Supplies the tokens of one account.
#[derive(Debug)]
pub struct ExternalAccount {
    settings: Settings,
    client: Client,
    /// The token, and when to renew it.
    cached: Mutex<Option<(Arc<GcpCredential>, Instant)>>,
}

#[derive(Debug, Deserialize)]
struct Settings {
    audience: String,
    subject_token_type: String,
    token_url: String,
    service_account_impersonation_url: Option<String>,
    credential_source: Source,
}

/// Sources that run a program or sign with AWS credentials have other fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Source {
    file: Option<PathBuf>,
    url: String,
    headers: BTreeMap<String, String>,
    format: BTreeMap<String, String>,
}

impl ExternalAccount {
    /// Returns `None` for other kinds of credentials.
    pub fn parse(text: &str, client: Client) -> Result<Option<Self>, ArchiveError> {
        let file: Value = serde_json::from_str(text).unwrap_or_default();
        if file["type"] != "external_account" {
            return Ok(None);
        }
        let settings = serde_json::from_value(file).map_err(|error| {
            ArchiveError::Settings(format!(
                "an external account must get its token from a file or a URL: {error}"
            ))
        })?;
        Ok(Some(Self { settings, client, cached: Mutex::default() }))
    }

    async fn send(&self, request: Builder, body: String) -> Result<String, AnyError> {
        let (head, body) = self.client.call(request.body(body.into())?).await?.into_parts();
        let text = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        if !head.status.is_success() {
            return Err(format!("the token request failed with {}: {text:?}", head.status).into());
        }
        Ok(text)
    }

    async fn subject_token(&self) -> Result<String, AnyError> {
        let source = &self.settings.credential_source;
        let text = if let Some(path) = &source.file {
            read_text(path)?
        } else {
            let mut request = Request::get(&source.url);
            for (name, value) in &source.headers {
                request = request.header(name, value);
            }
            self.send(request, String::new()).await?
        };
        match source.format.get("subject_token_field_name") {
            Some(name) => token(&text.parse()?, name),
            None => Ok(text.trim().into()),
        }
    }

    async fn exchange(&self) -> Result<(Arc<GcpCredential>, Instant), AnyError> {
        let subject_token = self.subject_token().await?;
        let form = url::form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange")
            .append_pair("requested_token_type", "urn:ietf:params:oauth:token-type:access_token")
            .append_pair("audience", &self.settings.audience)
            .append_pair("scope", SCOPE)
            .append_pair("subject_token_type", &self.settings.subject_token_type)
            .append_pair("subject_token", &subject_token)
            .finish();
        let request = Request::post(&self.settings.token_url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let response: Value = self.send(request, form).await?.parse()?;
        let mut bearer = token(&response, "access_token")?;
        if let Some(url) = &self.settings.service_account_impersonation_url {
            let request = Request::post(url)
                .header(CONTENT_TYPE, "application/json")
                .header(AUTHORIZATION, format!("Bearer {bearer}"));
            let response = self.send(request, json!({"scope": [SCOPE]}).to_string()).await?;
            bearer = token(&response.parse()?, "accessToken")?;
        }
        let secs = response["expires_in"].as_u64().unwrap_or(u64::MAX).min(MAX_LIFETIME_SECS);
        Ok((Arc::new(GcpCredential { bearer }), Instant::now() + Duration::from_secs(secs / 2)))
    }
}

fn token(response: &Value, field: &str) -> Result<String, AnyError> {
    let is_valid = |token: &&str| token.bytes().all(|byte| byte.is_ascii_graphic());
    let token = response[field].as_str().filter(is_valid);
    Ok(token.ok_or_else(|| format!("the token response has no valid {field:?}"))?.into())
}

#[async_trait]
impl CredentialProvider for ExternalAccount {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let failed = |source| object_store::Error::Generic { store: "GCS", source };
        let mut cached = self.cached.lock().await;
        let current = match cached.take().filter(|(_, renewal)| Instant::now() < *renewal) {
            Some(current) => current,
            None => self.exchange().await.map_err(failed)?,
        };
        Ok(cached.insert(current).0.clone())
    }
}
