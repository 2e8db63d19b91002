//! What `corewheel region link` needs to know about both sides before it adds a link.

use crate::Node;
use crate::paths::{Search, continue_search};
use crate::protocol::{Hello, Request, Welcome, version_of};
use crate::sender::handshake;
use replication::Network;
use serde_json::{Value, json};
use shards::Db;
use shards::change_index::Strategy;
use shards::wal::FeatureLevel;

const WAS_UNLINKED: &str = "this namespace has keys from before it was unlinked, which would undo \
    the deletes that other regions have made since";
const BOTH_HAVE_KEYS: &str = "both regions may have keys, so one would overwrite the other's, and \
    bring back any that the other has deleted";

/// The reply to `REGION PROBE`.
pub async fn probe(
    network: &Network,
    node: &dyn Node,
    address: &str,
    db: Db,
    namespace: String,
) -> Result<Value, String> {
    let hello = Hello {
        version: version_of(Strategy::Values),
        namespace,
        link: None,
        search: None,
    };
    let (_, _, welcome) = handshake(network, address, &hello)
        .await
        .map_err(|error| format!("{address}: {error}"))?;
    let has_services = is_found(network, node, &Request::FindServices { db: db.0 }).await?;
    let copy_risk = copy_risk(network, node, db, &hello.namespace, &welcome).await?;
    let has_links = node.definition(db).is_some_and(|own| !own.links.is_empty());
    let strategy = match welcome.has_increments {
        true => Strategy::Increments.name(),
        false => &welcome.strategy,
    };
    Ok(json!({
        "region": welcome.region,
        "addresses": welcome.addresses,
        "has_services": has_services,
        "strategy": strategy,
        "own_strategy": node.strategy(db).name(),
        "copy_risk": copy_risk,
        "has_only_copy": welcome.is_empty && !has_links,
    }))
}

/// What the initial copy of a link to the other region could undo.
///
/// Keys have no versions, and deletes leave no tombstones once they are acknowledged. A copy can
/// therefore not distinguish a key that the other side has never had from one that it has deleted.
async fn copy_risk(
    network: &Network,
    node: &dyn Node,
    db: Db,
    namespace: &str,
    other: &Welcome,
) -> Result<Option<&'static str>, String> {
    let definition = node.definition(db).unwrap_or_default();
    if definition.link(&other.region).is_some() || is_empty(network, node, db).await? {
        return Ok(None);
    }
    // Even if the other region is empty, because it may have deleted everything.
    if definition.is_unlinked() {
        return Ok(Some(WAS_UNLINKED));
    }
    if other.is_empty {
        return Ok(None);
    }
    // Regions that are connected over other links have the same keys.
    let search = Search::new([definition.region.clone(), other.region.clone()]);
    let is_connected = !definition.links.is_empty()
        && continue_search(network, node, db, namespace, search)
            .await?
            .is_connected();
    Ok((!is_connected).then_some(BOTH_HAVE_KEYS))
}

/// Whether the namespace is known to have no keys in any group.
pub(crate) async fn is_empty(network: &Network, node: &dyn Node, db: Db) -> Result<bool, String> {
    let can_ask = node.feature_level() >= FeatureLevel::V7;
    Ok(can_ask && !is_found(network, node, &Request::FindKeys { db: db.0 }).await?)
}

/// Whether any group has a key with the prefix. It needs feature level 7.
pub async fn has_prefix(
    network: &Network,
    node: &dyn Node,
    db: Db,
    prefix: &[u8],
) -> Result<bool, String> {
    let request = Request::FindPrefix {
        db: db.0,
        prefix: prefix.to_vec(),
    };
    is_found(network, node, &request).await
}

/// Whether any core of any group replies with `true`.
async fn is_found(network: &Network, node: &dyn Node, request: &Request) -> Result<bool, String> {
    for group in node.all_groups() {
        if request.send_to_cores(network, group).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
