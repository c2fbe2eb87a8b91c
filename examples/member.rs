//! Runs a member until Ctrl-C or a fault: `cargo run --example member -- DATA_DIR`.

use rusd::Member;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let data_dir = std::env::args_os().nth(1).ok_or("usage: member DATA_DIR")?;
    let member = Member::builder(data_dir)
        .memory_limit_bytes(512 << 20)
        .flag("auto-compaction-retention", "1h")
        .start()
        .await?;
    println!("serving at {}", member.client_url());
    tokio::select! {
        error = member.failed() => return Err(error.into()),
        signal = tokio::signal::ctrl_c() => signal?,
    }
    Ok(member.shutdown().await?)
}
