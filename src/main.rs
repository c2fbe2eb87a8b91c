//! The rusd binary.

#[path = "main/allocator.rs"]
mod allocator;
#[cfg(all(any(target_env = "musl", test), target_arch = "x86_64"))]
#[path = "main/memcpy.rs"]
mod memcpy;

fn main() -> std::process::ExitCode {
    allocator::register();
    let (hash, date, is_changed) = rusd_build_info::commit!();
    rusd::names::Commit::set(hash, date, is_changed);
    let code = match rusd_ctl::args(std::env::args_os()) {
        Some(words) => rusd_ctl::main::<rusd::cli::LocalFiles>(words, std::env::vars_os()),
        None => rusd::cli::main(),
    };
    rusd::logging::flush();
    code
}
