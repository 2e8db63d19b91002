//! Cross-shard commands that need only one element, and so avoid copying whole collections.
//!
//! Keys are locked as usual. For pops (`BLPOP`, `LMPOP`, `ZMPOP`), the owner of the first existing key runs the unchanged command
//! and sees the remote keys as missing. For moves (`LMOVE`), the element is read first, then one core pops and the other pushes.

use super::{End, Operation};
use crate::exec::blocking::{is_nothing, may_wait};
use crate::runtime::core::Core;
use crate::txn::locks::{KeyView, LockOutcome, ReadKind, Request, Work};
use crate::txn::split::{Portion, bulk_of};
use netio::Kernel;
use shards::command::lists::MoveApart;
use shards::command::{COMMANDS_BY_NUMBER, find, keys_of};
use std::collections::HashMap;

/// A request in the place of another, of the same client.
fn instead_of(request: &Request, words: &[&[u8]]) -> Request {
    let (command, _) = find(words[0]).expect("a command of one key");
    Request { no_touch: request.no_touch, ..Request::of(command, request.db, request.proto, words.iter().copied()) }
}

/// What one core is to look at for a move: the element, or whether the other key can take it. Nothing if the request will be refused.
pub(super) fn look_for_move(request: &Request, portion: &Portion) -> ReadKind {
    let Some(apart) = MoveApart::of(request.args()) else { return ReadKind::Nothing };
    ReadKind::Reply(instead_of(request, &if has_source(portion, &apart) { apart.look() } else { apart.check() }))
}

fn has_source(portion: &Portion, apart: &MoveApart<'_>) -> bool {
    portion.keys.iter().any(|(_, key)| **key == *apart.source)
}

impl<K: Kernel> Core<K> {
    /// The first key that is there decides which core runs the command.
    pub(super) fn work_on_first(&mut self, number: u64) {
        let joint = self.txn.operations.get(&number).expect("under way");
        let Operation::Command(request) = &joint.errand else { unreachable!("a command's way") };
        let mut there: HashMap<&[u8], usize> = HashMap::new();
        for (index, part) in joint.parts.iter().enumerate() {
            let Some(LockOutcome::Granted(KeyView::Presence(found))) = &part.outcome else { unreachable!("that was asked for") };
            let found = part.portion.keys.iter().zip(found).filter(|(_, is_there)| **is_there);
            there.extend(found.map(|((_, key), _)| (&**key, index)));
        }
        let args = request.args();
        let mut keys = keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args);
        let first = keys.find_map(|index| there.get(args.get(index)).copied());
        let Some(first) = first else { return self.end_without_keys(number) };
        let works = (0..joint.parts.len()).map(|index| if index == first { Work::Run(request.clone()) } else { Work::Nothing }).collect();
        self.settle_parts(number, works);
    }

    /// One core gives the element, the other takes it.
    pub(super) fn work_on_move(&mut self, number: u64) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        let Operation::Command(request) = &joint.errand else { unreachable!("a command's way") };
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        // One that may wait and does not say how long will be refused.
        let is_sound = command.patience.is_none() || may_wait(command, request.args());
        let Some(apart) = MoveApart::of(request.args()).filter(|_| is_sound) else { return self.end_without_keys(number) };
        let (mut found, mut checked) = (Vec::new(), Vec::new());
        for part in &mut joint.parts {
            let Some(LockOutcome::Granted(KeyView::Reply(reply))) = &mut part.outcome else { unreachable!("that was asked for") };
            *(if has_source(&part.portion, &apart) { &mut found } else { &mut checked }) = std::mem::take(reply);
        }
        if is_nothing(&found) {
            // Then nobody minds what the other key holds.
            return self.end_without_keys(number);
        }
        if let Some(refusal) = [&found, &checked].into_iter().find(|reply| reply.first() == Some(&b'-')) {
            let refusal = refusal.clone();
            return self.end_with(number, refusal);
        }
        let element = bulk_of(&found);
        let half = |portion: &Portion| if has_source(portion, &apart) { apart.take() } else { apart.put(element) };
        let works = joint.parts.iter().map(|part| Work::Run(instead_of(request, &half(&part.portion)))).collect();
        joint.parts.iter_mut().for_each(|part| part.reply = Some(found.clone()));
        self.settle_parts(number, works);
    }

    /// None of the keys is there: the answer, or the refusal, is that of a shard with nothing in it.
    fn end_without_keys(&mut self, number: u64) {
        let joint = self.txn.operations.get(&number).expect("under way");
        let Operation::Command(request) = &joint.errand else { unreachable!("a command's way") };
        self.executor.may_wait = may_wait(COMMANDS_BY_NUMBER[usize::from(request.command)], request.args());
        let (reply, _) = self.txn.scratch.run(&mut self.executor, &self.kernel, self.shared.key_seed, request, Vec::new(), joint.now);
        self.executor.may_wait = false;
        self.end_with(number, reply);
    }

    fn end_with(&mut self, number: u64, reply: Vec<u8>) {
        self.let_go(number);
        let joint = self.txn.operations.remove(&number).expect("finished once");
        self.finish(joint.ticket, End::Reply(reply));
    }
}
