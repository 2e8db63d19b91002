//! Access to the value of one key, by its type.
//!
//! An editor borrows the shard, and changes a value in whichever form it has. Closing the editor
//! stores the result and reports the change, or deletes a key that has become empty.

mod bloom;
mod hash;
mod json;
mod list;
mod members;
mod set;
mod sorted_set;
mod stream;
mod timed_hash;

pub(crate) use hash::HashEditor;
pub(crate) use list::EditedList;
pub(crate) use members::Editor;
pub(crate) use sorted_set::SortedSetEdit;
pub(crate) use stream::FoundStream;
pub(crate) use timed_hash::TimedEditor;
