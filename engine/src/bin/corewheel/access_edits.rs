//! Sends the [edits](persistence::records::edits) of a member's configured users and namespaces to
//! the first group's leader.
//!
//! The access file changes only after the leader has committed them. If a crash intervenes, the
//! next start finds the same edits, and the replicated baseline shows that they were applied.

use crate::admin_client::AdminClient;
use config::settings::Settings;
use engine::shared_state::SharedState;
use engine::system::ConfigurationChange;
use persistence::access_file::{self, FILE_NAME};
use persistence::records::edits::{Declared, Edits, Replicated, definitions_in, parts};
use persistence::records::merge::Baseline;
use shards::system::Records;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};
use wire::Value;

/// While recovery has yet to lock the directory.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The first pause between attempts. It doubles after each.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A start or an election does not explain failures until the pause has grown to this.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How soon the file gets a new encryption key.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The record of an access file whose member has yet to compare its first configuration.
const UNCOMPARED: &[u8] = b"uncompared";
/// The prefix of the records of [`Member::inherited`].
const INHERITED: &[u8] = b"inherited/";

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Leader(#[from] client::Error),
    #[error("this node has not joined its cluster")]
    NoMap,
    #[error("cannot write {FILE_NAME}: {0}")]
    File(io::Error),
}

struct Member {
    shared: Arc<SharedState>,
    settings: Arc<Settings>,
    dir: PathBuf,
    /// The replica set's definitions from which its configuration has differed since its first
    /// start. `None` until it has compared them.
    inherited: Option<Edits>,
    /// The configuration without the edits that have yet to be sent.
    previous: Baseline,
    current: Declared,
    /// The contents of the file and its key, once this process has written it.
    saved: Option<(Records, Option<u32>)>,
}

/// Starts the thread, on a member that stores users.
pub(crate) fn watch(shared: Arc<SharedState>, settings: Arc<Settings>) -> io::Result<()> {
    let has_users = settings.is_replica_set() && !settings.is_witness();
    let Some(dir) = settings.dir.clone().filter(|_| has_users) else {
        return Ok(());
    };
    let changes = shared.watch_configuration();
    let run = move || {
        while !shared.knows_users() {
            thread::sleep(POLL_INTERVAL);
        }
        Member::load(shared, settings, dir).run(&changes);
    };
    let builder = thread::Builder::new().name("access".into());
    builder.spawn(run).map(drop)
}

impl Member {
    fn load(shared: Arc<SharedState>, settings: Arc<Settings>, dir: PathBuf) -> Member {
        let stored = access_file::load(&dir, &settings.keys).unwrap_or_else(|error| {
            tracing::error!("ignoring {FILE_NAME}, and any edit of users or namespaces: {error}");
            None
        });
        let is_new = stored.is_none();
        let mut stored = stored.unwrap_or_default();
        let is_compared = !is_new && stored.remove(UNCOMPARED).is_none();
        let inherited = stored
            .extract_if(.., |name, _| name.starts_with(INHERITED))
            .map(|(name, value)| {
                (
                    name[INHERITED.len()..].to_vec(),
                    (!value.is_empty()).then_some(value),
                )
            })
            .collect();
        let stored = Baseline::from_records(stored);
        let current = Declared::of(&settings, &stored);
        let previous = if is_new {
            current.baseline.clone()
        } else {
            stored
        };
        Member {
            shared,
            settings,
            dir,
            inherited: is_compared.then_some(inherited),
            previous,
            current,
            saved: None,
        }
    }

    fn run(mut self, changes: &flume::Receiver<ConfigurationChange>) {
        let mut pause = RETRY_INTERVAL_MIN;
        let mut has_warned = false;
        while !self.shared.is_stopping() {
            let outcome = self.save().and_then(|()| self.compare());
            let outcome = outcome.and_then(|()| self.send());
            // Some edits may have been applied in spite of an error.
            let outcome = self.save().and(outcome);
            match &outcome {
                Ok(()) => has_warned = false,
                Err(error)
                    if pause == RETRY_INTERVAL_MAX && !has_warned && !self.edits().is_empty() =>
                {
                    has_warned = true;
                    tracing::warn!("the edits of users or namespaces are pending: {error}");
                }
                Err(_) => {}
            }
            let change = if outcome.is_err() || !self.is_settled() {
                changes.recv_timeout(pause).ok()
            } else if self.settings.keys.newest().is_some() {
                changes.recv_timeout(KEY_CHECK_INTERVAL).ok()
            } else {
                changes.recv().ok()
            };
            pause = RETRY_INTERVAL_MAX.min(2 * pause);
            for change in change.into_iter().chain(changes.try_iter()) {
                pause = RETRY_INTERVAL_MIN;
                self.note(change);
            }
        }
    }

    fn note(&mut self, change: ConfigurationChange) {
        match change {
            ConfigurationChange::UsersInForce(definitions) => {
                self.previous.acl.clone_from(&definitions);
                self.current.baseline.acl = definitions;
            }
            ConfigurationChange::PasswordInForce(hash) => {
                self.previous.set_password(hash.clone());
                self.current.baseline.set_password(hash);
            }
            ConfigurationChange::PasswordEdited(loaded) => self.current.set_password(&loaded),
            ConfigurationChange::NamespacesInForce(definitions) => {
                self.previous.namespaces.clone_from(&definitions);
                self.current.baseline.namespaces = definitions;
            }
            ConfigurationChange::NamespacesLoaded(definitions) => {
                self.current.baseline.namespaces = definitions;
            }
        }
    }

    fn save(&mut self) -> Result<(), SendError> {
        let keys = &self.shared.settings.get(&self.settings).keys;
        let mut records = self.previous.records();
        match &self.inherited {
            None => records.extend([(UNCOMPARED.to_vec(), Vec::new())]),
            Some(inherited) => records.extend(inherited.iter().map(|(name, value)| {
                (
                    [INHERITED, name].concat(),
                    value.clone().unwrap_or_default(),
                )
            })),
        }
        let wanted = (records, keys.newest());
        if self.saved.as_ref() != Some(&wanted) {
            access_file::save(&self.dir, keys, &wanted.0).map_err(SendError::File)?;
            self.saved = Some(wanted);
        }
        Ok(())
    }

    fn edits(&self) -> Edits {
        self.current.edits_since(&self.previous.records())
    }

    fn is_settled(&self) -> bool {
        self.inherited.as_ref().is_some_and(Edits::is_empty)
    }

    /// Turns the differences of the first configuration into edits, once every member has them.
    fn compare(&mut self) -> Result<(), SendError> {
        if self.is_settled() {
            return Ok(());
        }
        let mut client = self.connect()?;
        let baseline = replicated(&mut client)?.baseline;
        let is_first = self.inherited.is_none();
        let mut inherited = self.inherited.clone().unwrap_or_else(|| {
            let edits = self.edits();
            let mut differences = self.current.differences(&baseline);
            differences.retain(|name, _| !edits.contains_key(name));
            differences
        });
        // A later edit by any member settles the question.
        inherited.retain(|name, definition| baseline.get(name) == definition.as_ref());
        self.current.retain_differences(&mut inherited);
        if !is_first || !inherited.is_empty() {
            let common = self.report(&mut client, &inherited)?;
            let is_common = |name: &[u8]| common.parts().iter().any(|each| each.bytes() == name);
            let replaced = inherited
                .extract_if(.., |name, _| is_common(name))
                .collect();
            self.previous.note(&replaced);
        }
        if is_first && !inherited.is_empty() {
            tracing::warn!(
                "this node inherits the replica set's definitions, and ignores its configured {} \
                 until that is edited, or until no member is configured with the inherited one",
                names(&inherited)
            );
        }
        self.inherited = Some(inherited);
        Ok(())
    }

    /// Returns the names that all members have reported.
    fn report(&self, leader: &mut AdminClient, differences: &Edits) -> Result<Value, SendError> {
        let handle = self.shared.replica_set.handle();
        let id = handle.ok_or(SendError::NoMap)?.status().id.0.to_string();
        let mut request: Vec<&[u8]> = vec![b"GATEWAY", b"ACCESS", b"DIFFERS", id.as_bytes()];
        request.extend(differences.keys().map(Vec::as_slice));
        Ok(leader.ask(&request)?)
    }

    fn send(&mut self) -> Result<(), SendError> {
        let mut unsent = Edits::new();
        let mut outcome = Ok(());
        let edits = self.edits();
        match self.send_edits(&edits) {
            // One refused edit must not keep a replaced password or a removed user in force.
            Err(SendError::Leader(client::Error::Server(_))) => {
                for part in parts(edits) {
                    if let Err(error) = self.send_edits(&part) {
                        outcome = Err(error);
                        unsent.extend(part);
                    }
                }
            }
            sent => sent?,
        }
        let unedited = definitions_in(&self.previous.records(), unsent);
        self.previous = self.current.baseline.clone();
        self.previous.note(&unedited);
        outcome
    }

    fn connect(&self) -> Result<AdminClient, SendError> {
        if self.settings.joins_cluster() && !self.shared.has_cluster_map() {
            return Err(SendError::NoMap);
        }
        let socket = self.settings.door.as_ref().ok_or(client::Error::Closed)?;
        match AdminClient::connect_to_other_leader(socket)? {
            None => Ok(AdminClient::connect(socket)?),
            Some(leader) => Ok(leader),
        }
    }

    fn send_edits(&self, wanted: &Edits) -> Result<(), SendError> {
        if wanted.is_empty() {
            return Ok(());
        }
        let mut client = self.connect()?;
        let leader = replicated(&mut client)?;
        let mut edits = self
            .current
            .pending_edits(&self.previous.records(), &leader);
        edits.retain(|name, _| wanted.contains_key(name));
        if edits.is_empty() {
            tracing::info!("another member has applied the configuration's edits");
            return Ok(());
        }
        let mut request: Vec<&[u8]> = vec![b"GATEWAY", b"ACCESS", b"SET"];
        for (name, edit) in &edits {
            request.extend([name, edit.as_deref().unwrap_or_default()]);
        }
        client.ask(&request)?;
        tracing::info!("applied the configuration's edits of {}", names(&edits));
        Ok(())
    }
}

fn replicated(leader: &mut AdminClient) -> Result<Replicated, client::Error> {
    let reply = leader.ask(&["GATEWAY", "ACCESS", "GET"])?;
    let part = |index| reply.parts().get(index).map(records).unwrap_or_default();
    Ok(Replicated {
        baseline: part(0),
        in_force: part(1),
    })
}

fn records(pairs: &Value) -> Records {
    let (pairs, _) = pairs.parts().as_chunks();
    pairs
        .iter()
        .map(|[name, value]| (name.bytes().to_vec(), value.bytes().to_vec()))
        .collect()
}

fn names(edits: &Edits) -> String {
    let names = edits.keys().map(|name| name.escape_ascii().to_string());
    names.collect::<Vec<_>>().join(", ")
}
