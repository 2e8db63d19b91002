//! Synonyms and spelling dictionaries, which are stored with the index definitions.

use super::definitions::{change_with_reply, require_write_access};
use super::restricted_user;
use crate::commands::CommandContext;
use base::request::Request;
use netio::Kernel;
use search::{Error, Result, Value};
use shards::Db;
use wire::Reply;
use wire::error::SearchError;

/// The catalog keeps the dictionaries under this index name.
pub(super) const DICTIONARIES: &str = "";

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] word...`. Synonyms expand queries, so there is no
/// scan to skip.
pub(super) fn add_synonyms<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let user = restricted_user(ctx);
    let words = &args[2 + usize::from(args[2].eq_ignore_ascii_case(b"SKIPINITIALSCAN"))..];
    change_with_reply(ctx, request, |catalog| {
        let schema = catalog
            .resolve(request.db, args[0])
            .ok_or_else(|| Error::search(SearchError::UnknownIndex))?
            .clone();
        require_write_access(&user, request, &schema)?;
        catalog.change_lexicon(request.db, schema.name(), |lexicon| {
            words
                .iter()
                .try_for_each(|word| lexicon.insert_folded(args[1], word).map(drop))
        })?;
        Ok(Value::Ok)
    })
}

/// `FT.SYNDUMP index`
pub(super) fn dump_synonyms<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    db: Db,
    name: &[u8],
    reply: &mut Reply<'_>,
) -> Result<()> {
    let catalog = ctx.shared().catalog.get();
    let schema = catalog
        .resolve(db, name)
        .ok_or_else(|| Error::search(SearchError::UnknownIndex))?;
    let entries = Vec::from_iter(
        catalog
            .lexicon(db, schema.name())
            .into_iter()
            .flat_map(|lexicon| lexicon.entries()),
    );
    let words = || entries.chunk_by(|a, b| a.0 == b.0);
    reply.map(words().count());
    for groups in words() {
        reply.bulk(groups[0].0);
        reply.array(groups.len());
        groups.iter().for_each(|(_, group)| reply.bulk(group));
    }
    Ok(())
}

/// `FT.DICTADD` and `FT.DICTDEL`, which reply with the number of words that changed.
pub(super) fn change_dictionary<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
    adds: bool,
) -> Result<()> {
    change_with_reply(ctx, request, |catalog| {
        catalog.change_lexicon(request.db, DICTIONARIES, |lexicon| {
            let changed = args[1..].iter().map(|word| {
                if adds {
                    lexicon.insert(args[0], word)
                } else {
                    Ok(lexicon.remove(args[0], word))
                }
            });
            changed
                .map(|changed| changed.map(i64::from))
                .sum::<Result<i64>>()
                .map(Value::Integer)
        })
    })
}

/// `FT.DICTDUMP dictionary`
pub(super) fn dump_dictionary<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    db: Db,
    name: &[u8],
    reply: &mut Reply<'_>,
) {
    let catalog = ctx.shared().catalog.get();
    let words = Vec::from_iter(
        catalog
            .lexicon(db, DICTIONARIES)
            .into_iter()
            .flat_map(|lexicon| lexicon.words(name)),
    );
    reply.array(words.len());
    words.iter().for_each(|word| reply.bulk(word));
}
