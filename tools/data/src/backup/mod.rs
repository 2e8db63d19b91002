//! `corewheel backup`: creates, lists, verifies, copies and prunes backups of a data directory.

pub mod archive;
pub(crate) mod catalog;
pub mod cluster;
pub(crate) mod collect;
mod condition;
mod copy;
pub(crate) mod dir_store;
mod fresh_snapshot;
pub(crate) mod history;
mod list;
pub(crate) mod object;
mod prune;
mod replay;
pub mod restore;
pub(crate) mod restore_point;
pub(crate) mod store;
mod verify;
pub(crate) mod wal_reader;
mod watermark;

use super::progress::Progress;
use super::{ToolError, now_ms};
use crate::{EXIT_FAILED, EXIT_USAGE, complain};
use base::clock::timestamp;
use catalog::{Catalog, StoredFile, linked_segment, node_text};
use clap::{Args, Subcommand};
use collect::{Capture, Scope, Source};
use condition::Condition;
use config::args::{human_bytes, read_given_keys};
use history::{Keep, catalogs, unneeded};
use list::{Summary, list};
use object::{checksum, pack};
use persistence::data_dir::DataDir;
use persistence::replica_state::StateFile;
use prune::prune;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use store::{Store, refuse_data_directory};
pub(super) use verify::verify;

/// Flags of `corewheel backup`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct BackupOptions {
    #[command(subcommand)]
    what: What,
}

const EXAMPLES: &str = "Examples:
  corewheel backup create --dir /var/lib/corewheel --to /mnt/backups
  corewheel backup list --from /mnt/backups
  corewheel backup verify --from /mnt/backups
  corewheel backup prune --from /mnt/backups --keep 7d
  corewheel backup create --dir /var/lib/corewheel --to s3://bucket/prefix
  corewheel backup copy --from s3://bucket/prefix --to gs://bucket/prefix

A store is a directory, or one of these, configured by the environment:
  s3://BUCKET/PREFIX     AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, for other \
    providers, AWS_ENDPOINT_URL
  gs://BUCKET/PREFIX     GOOGLE_APPLICATION_CREDENTIALS
  az://CONTAINER/PREFIX  AZURE_STORAGE_ACCOUNT_NAME, AZURE_STORAGE_ACCOUNT_KEY

An interrupted backup is ignored, and the next backup removes its files.";

#[derive(Subcommand)]
enum What {
    /// Back up a data directory. The server may be running.
    Create {
        /// Data directory (the server's --dir).
        #[arg(long, value_name = "PATH")]
        dir: PathBuf,
        /// Destination: a directory (created if missing), or an s3://, gs:// or az:// address.
        #[arg(long, value_name = "STORE")]
        to: String,
        /// Copy all files, including those already in earlier backups.
        #[arg(long)]
        full: bool,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
    /// List backups.
    List {
        /// Backup store: a directory, or an s3://, gs:// or az:// address.
        #[arg(long, value_name = "STORE")]
        from: String,
        /// Print one line of JSON per backup.
        #[arg(long)]
        json: bool,
    },
    /// Verify checksums, then restore each backup under $TMPDIR and replay it as a server start
    /// would.
    Verify {
        /// Backup store: a directory, or an s3://, gs:// or az:// address.
        #[arg(long, value_name = "STORE")]
        from: String,
        /// Verify only this backup.
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        /// Verify checksums only, without the trial restore.
        #[arg(long)]
        checksums_only: bool,
        /// Key file for replaying encrypted backups. COREWHEEL_ENCRYPTION_KEY may hold the keys
        /// instead.
        #[arg(long, value_name = "FILE")]
        encryption_key_file: Option<PathBuf>,
        /// Print one line of JSON per backup.
        #[arg(long)]
        json: bool,
    },
    /// Copy the backups that a second store lacks, verifying their checksums. No backup is deleted.
    Copy {
        /// The store to read.
        #[arg(long, value_name = "STORE")]
        from: String,
        /// The second store. A directory is created if it is missing.
        #[arg(long, value_name = "STORE")]
        to: String,
    },
    /// Delete old backups. The newest backup of each data directory is always kept.
    Prune {
        /// Backup store: a directory, or an s3://, gs:// or az:// address.
        #[arg(long, value_name = "STORE")]
        from: String,
        /// Number of backups to keep per data directory, or their maximum age: 30, 7d, 12h.
        #[arg(long, value_name = "RULE", value_parser = Keep::parse)]
        keep: Keep,
    },
}

/// Runs the command.
pub fn run(options: BackupOptions) -> ExitCode {
    let done = match options.what {
        What::Create {
            dir,
            to,
            full,
            json,
        } => create(&dir, &to, full).map(|catalog| {
            if json {
                Summary::of(&catalog).print_json()
            } else {
                println!("{}", catalog.id)
            }
        }),
        What::List { from, json } => list(&from, json),
        What::Verify {
            from,
            backup,
            checksums_only,
            encryption_key_file,
            json,
        } => read_given_keys(encryption_key_file.as_deref())
            .map_err(|error| ToolError::usage(error.to_string()))
            .and_then(|keys| {
                verify(
                    &from,
                    backup.as_deref(),
                    (!checksums_only).then_some(&keys),
                    json,
                )
            }),
        What::Copy { from, to } => copy::copy(&from, &to),
        What::Prune { from, keep } => prune(&from, keep),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => complain(if error.usage { EXIT_USAGE } else { EXIT_FAILED }, &error),
    }
}

pub(super) fn create(dir: &Path, to: &str, full: bool) -> Result<Catalog, ToolError> {
    if StateFile::load(dir)
        .ok()
        .flatten()
        .is_some_and(|note| note.is_half)
    {
        return Err(ToolError::new(
            "the server is in the middle of a full sync from its primary: try again when it has \
             finished",
        ));
    }
    refuse_data_directory(to)?;
    let store = Store::make(to)?;
    fresh_snapshot::ensure(&DataDir::new(dir))?;
    let lock = store.wait_for_lock()?;
    let known = catalogs(&store)?;
    remove(&store, &unneeded(&store, &known)?)?;
    let mut capture = Capture::of(
        dir,
        &Scope {
            lock_wait: store::LOCK_WAIT,
            ..Scope::default()
        },
    )?;
    if let Some(warning) = watermark::separate_from_clones(&mut capture, &known)? {
        eprintln!("warning: {warning}");
    }
    let node = node_text(capture.backup_id);
    // Creation times of a directory's backups must increase, even if the wall clock goes back.
    let newest = known
        .iter()
        .filter(|catalog| catalog.node == node)
        .map(|catalog| catalog.created_ms)
        .max();
    let created_ms = now_ms().max(newest.map_or(0, |newest| newest + 1));
    let mut catalog = Catalog::new(capture.backup_id, created_ms, capture.clock_ms, full);
    let stored_files = if full {
        BTreeMap::new()
    } else {
        stored_files(&Condition::of(&store)?, &known, &node)
    };
    catalog.full = full || stored_files.is_empty();
    let mut packed = 0;
    let mut packed_bytes = 0;
    let mut bar = Progress::of_bytes(
        "backup",
        capture.files.iter().map(|file| 2 * file.bytes).sum(),
    );
    for file in &capture.files {
        let crc32c = checksum_of(file)?;
        bar.add(file.bytes);
        let stored_file = match stored_files.get(&(shared_name(&file.name), file.bytes, crc32c)) {
            Some(stored_file) => {
                bar.add(file.bytes);
                StoredFile {
                    name: file.name.clone(),
                    ..(*stored_file).clone()
                }
            }
            None => {
                let stored_file = put(&store, &catalog, file, crc32c, &mut bar)?;
                packed += 1;
                packed_bytes += stored_file.stored_bytes;
                stored_file
            }
        };
        catalog.files.push(stored_file);
    }
    watermark::advance(&capture, &catalog)?;
    lock.confirm()?;
    catalog.commit(&store)?;
    drop(bar);
    eprintln!(
        "backed up the data on disk as of {}: copied {packed} of {} files, {} compressed",
        timestamp::show(catalog.clock_ms),
        catalog.files.len(),
        human_bytes(packed_bytes)
    );
    Ok(catalog)
}

/// Copies a file into the backup in progress.
fn put(
    store: &Store,
    catalog: &Catalog,
    file: &Source,
    crc32c: u32,
    bar: &mut Progress,
) -> Result<StoredFile, ToolError> {
    let object = format!("{}/{}.zst", catalog.id, file.name);
    put_as(store, catalog, file, crc32c, object, bar)
}

/// Like [`put`], with an explicit object name.
pub(super) fn put_as(
    store: &Store,
    catalog: &Catalog,
    file: &Source,
    crc32c: u32,
    object: String,
    bar: &mut Progress,
) -> Result<StoredFile, ToolError> {
    let mut stored_file = StoredFile {
        name: file.name.clone(),
        bytes: file.bytes,
        crc32c,
        object,
        stored_bytes: 0,
        stored_crc32c: 0,
    };
    pack(&file.path, store, &catalog.node, &mut stored_file, bar)?;
    Ok(stored_file)
}

/// A spill segment is not read, because its name has the checksum. Copying it verifies that.
fn checksum_of(file: &Source) -> Result<u32, ToolError> {
    linked_segment(&file.name).map_or_else(
        || checksum(&file.path, file.bytes),
        |segment| Ok(segment.crc32c),
    )
}

/// The part of a file's path that is the same in every backup. A spill segment can be in the
/// folders of many snapshots.
fn shared_name(path: &str) -> &str {
    path.rsplit('/')
        .next()
        .filter(|name| linked_segment(name).is_some())
        .unwrap_or(path)
}

/// The sound files in a node's earlier backups, by [`shared_name`], length and checksum.
fn stored_files<'a>(
    condition: &Condition,
    known: &'a [Catalog],
    node: &str,
) -> BTreeMap<(&'a str, u64, u32), &'a StoredFile> {
    let files = known
        .iter()
        .filter(|catalog| catalog.node == node)
        .flat_map(|catalog| {
            catalog
                .files
                .iter()
                .filter(|file| condition.is_sound(catalog, file))
        });
    files
        .map(|file| ((shared_name(&file.name), file.bytes, file.crc32c), file))
        .collect()
}

pub(super) fn remove(store: &Store, names: &[String]) -> Result<(), ToolError> {
    for name in names {
        store.delete(name)?;
    }
    store.tidy()
}
