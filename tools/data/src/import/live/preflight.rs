//! Refuses a live import that would do harm or stop halfway, before it writes anything.

use crate::ToolError;
use crate::deployment::Deployment;
use crate::server::field;
use upstream::Answer;

/// The import's writes must not come back to it through the source.
pub(super) fn check_distinct(
    source: &mut Deployment,
    target: &mut Deployment,
) -> Result<(), ToolError> {
    let target_ids = target.run_ids()?;
    if source.run_ids()?.iter().any(|id| target_ids.contains(id)) {
        return Err(ToolError::usage(
            "the source and the target are the same server; name the target with --to",
        ));
    }
    let target_infos = target.info_of_each("replication")?;
    let primaries = target.primaries().iter();
    let addresses = Vec::from_iter(primaries.map(|node| target.endpoint(*node).to_string()));
    for info in source.info_of_each("replication")? {
        let Some((host, port)) = field(&info, "master_host").zip(field(&info, "master_port"))
        else {
            continue;
        };
        let history = field(&info, "master_replid");
        let has_history =
            |other: &String| history.is_some() && field(other, "master_replid") == history;
        if addresses.contains(&format!("{host}:{port}")) || target_infos.iter().any(has_history) {
            return Err(ToolError::usage(
                "the source is a replica of the target; were they swapped? To copy in this \
                 direction, first run REPLICAOF NO ONE on the source",
            ));
        }
    }
    Ok(())
}

pub(super) fn check_databases(
    source: &mut Deployment,
    target: &mut Deployment,
) -> Result<(), ToolError> {
    let Some(highest) = source.key_counts()?.into_keys().max() else {
        return Ok(());
    };
    let node = target.primaries()[0];
    let number = highest.to_string();
    match target
        .connect(node)?
        .call(&[b"SELECT", number.as_bytes()])?
    {
        Answer::Error(text) if highest > 0 => Err(ToolError::new(format!(
            "the source has keys in database {highest}, but the target replied: {text}; nothing \
             was imported. Move those keys, or leave them out with --exclude"
        ))),
        _ => Ok(()),
    }
}
