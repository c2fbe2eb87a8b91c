//! Tells `rusd --version` the target and the optimization level, which only a build script learns.
//! The code for `proto/` is checked in, so that a vendored copy of each crate builds by itself.

fn main() -> Result<(), std::env::VarError> {
    // Without this line Cargo reruns the script after any change in the repository.
    println!("cargo::rerun-if-changed=build.rs");
    let speed = if std::env::var("OPT_LEVEL")? == "0" { "unoptimized" } else { "optimized" };
    println!("cargo::rustc-env=RUSD_BUILD={}, {speed}", std::env::var("TARGET")?);
    Ok(())
}
