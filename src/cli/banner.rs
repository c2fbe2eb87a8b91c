//! What a member prints on a terminal once it serves.

use rusd_config::names::ETCD_VERSION;
use rusd_config::{Config, UiAccess};
use rusd_gocompat::shell_quote;
use url::Url;

/// The configuration must hold the ports that were bound.
pub fn text(config: &Config) -> String {
    let clients = &config.listen_client_urls;
    let urls = Vec::from_iter(clients.iter().map(|url| url.as_str().trim_end_matches('/')));
    let mut text = format!(
        "rusd {} is ready (etcd {ETCD_VERSION} API). Ctrl-C stops it.\n\n  Clients  {}\n",
        env!("CARGO_PKG_VERSION"),
        urls.join(", ")
    );
    let separate = &config.listen_client_http_urls;
    let http = if separate.is_empty() { clients } else { separate };
    if config.ui.access != UiAccess::Off
        && let Some(url) = local_url(http, "http").or_else(|| local_url(http, "https"))
    {
        text += &format!("  Web UI   {url}/ui\n");
    }
    let data_dir =
        std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    text += &format!("  Data     {}\n", data_dir.display());
    // With TLS, the command would need certificates that only the operator knows.
    if let Some(url) = local_url(clients, "http") {
        text += &format!("  Try      {}\n", first_command(&url));
    }
    text + "\n"
}

/// A command that writes a key to the member at this URL.
pub fn first_command(url: &str) -> String {
    match url {
        "http://localhost:2379" | "http://127.0.0.1:2379" => "rusd ctl put hello world".into(),
        _ => format!("rusd ctl --endpoints={} put hello world", shell_quote(url)),
    }
}

/// The URL at which this host reaches the first listener with that scheme.
fn local_url(listeners: &[Url], scheme: &str) -> Option<String> {
    let url = listeners.iter().find(|url| url.scheme() == scheme)?;
    let host = match url.host_str()? {
        "0.0.0.0" => "127.0.0.1",
        "[::]" => "[::1]",
        host => host,
    };
    Some(format!("{scheme}://{host}:{}", url.port_or_known_default()?))
}

#[test]
fn the_ui_is_named_where_a_browser_finds_it() {
    for (flag, expected) in [
        ("--name=a", Some("http://localhost:2379/ui")),
        ("--listen-client-urls=http://0.0.0.0:80", Some("http://127.0.0.1:80/ui")),
        ("--listen-client-http-urls=http://[::]:7", Some("http://[::1]:7/ui")),
        ("--listen-client-urls=unix://socket:1", None),
        ("--rusd-ui=off", None),
    ] {
        let arguments = [flag.into(), "--advertise-client-urls=http://127.0.0.1:1".into()];
        let flags = rusd_config::Flags::read(&arguments, &[]).expect(flag);
        let text = text(&Config::new(&flags).expect(flag));
        assert_eq!(text.lines().find_map(|line| line.strip_prefix("  Web UI   ")), expected);
    }
}
