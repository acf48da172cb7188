//! Appends a note to a file of a cluster, and prints all notes:
//! `cargo run --example notes -- CREDENTIAL TEXT`.

#[cfg(not(feature = "sim"))]
#[tokio::main]
async fn main() -> std::io::Result<()> {
    match &Vec::from_iter(std::env::args())[..] {
        [_, credential, text] => note(credential, text).await,
        _ => Err(std::io::Error::other("name a credential file and a text")),
    }
}

/// Does the work, as the user of this process.
#[cfg(not(feature = "sim"))]
pub async fn note(credential: &str, text: &str) -> std::io::Result<()> {
    use mooseng::fs::{Filesystem, OpenOptions};
    use tokio::io::AsyncWriteExt;

    let files = Filesystem::connect(credential).await?;
    files.create_dir_all("/notes").await?;

    let mut file =
        files.open_with("/notes/today", OpenOptions::new().append(true).create(true)).await?;
    file.write_all(format!("{text}\n").as_bytes()).await?;
    file.sync_all().await?;

    let mut entries = files.read_dir("/notes").await?;
    while let Some(entry) = entries.next_entry().await? {
        println!("{}, {} bytes:", entry.path().display(), entry.metadata()?.len());
        print!("{}", files.read_to_string(entry.path()).await?);
    }
    files.close().await
}

#[cfg(feature = "sim")]
fn main() -> std::process::ExitCode {
    mooseng_core::seam::refuse_simulated_build()
}
