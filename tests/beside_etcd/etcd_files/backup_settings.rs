//! rusd's own settings in a configuration file.

use rusd::config::{Config, ConfigError, Flags, UiAccess};

fn config(yaml: &str) -> Result<Config, ConfigError> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), yaml).expect("it writes");
    let arguments = [format!("--config-file={}", file.path().display())];
    Config::new(&Flags::read(&arguments, &[]).expect(yaml))
}

#[test]
fn values_mean_what_operators_expect() {
    for (text, secs) in [("2h", 7200), ("1800", 1800), ("60000000000", 60), ("0", 3600)] {
        let config = config(&format!("rusd-backup-interval: {text}")).expect(text);
        assert_eq!(config.backups.interval.as_secs(), secs, "{text}");
    }
    assert_eq!(config("rusd-backup-keep: 0").expect("valid").backups.keep, usize::MAX);
    assert_eq!(config("rusd-backup-dir: gs://bucket/a").err(), Some(ConfigError::BackupUrl));
    assert!(config("rusd-backup-dir: /mnt/a://b").is_ok());
    for (text, access) in [("off", UiAccess::Off), ("on", UiAccess::On), ("auto", UiAccess::Auto)] {
        assert_eq!(config(&format!("rusd-ui: {text}")).expect(text).ui.access, access);
    }
}
