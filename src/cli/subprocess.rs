//! Runs one of rusd's commands as a step of another, with its output captured.

/// For commands inside the cluster, which must bypass a proxy that was injected into the pod.
pub const NO_PROXY: (&str, &str) = ("NO_PROXY", "*");

/// Runs this binary with extra environment variables. Returns its stdout, or the error.
pub fn rusd(arguments: &[&str], variables: &[(&str, &str)]) -> Result<String, String> {
    let run = std::env::current_exe().and_then(|binary| {
        std::process::Command::new(binary).args(arguments).envs(variables.iter().copied()).output()
    });
    let output = run.map_err(|error| format!("failed to run rusd: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        // `snapshot check` reports damage on stdout.
        false if output.stderr.is_empty() => Err(text(&output.stdout)),
        false => Err(text(&output.stderr)),
    }
}
