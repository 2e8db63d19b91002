//! The released methods of the mesh. New code must not use them.

use crate::mesh::batch::{Message, MessageBatch};
use crate::mesh::endpoint::{Channel, Mesh};
use crate::request::ReplyHandle;
use crate::slot_map::CoreId;
use netio::Wake;

/// A message type that has another form in the released API.
pub trait HasReleasedForm: Message + Sized {
    type Released;

    fn from_released(released: Self::Released) -> Self;

    fn into_released(self) -> Self::Released;
}

fn from_released<M: HasReleasedForm>(items: Vec<M::Released>) -> Vec<M> {
    items.into_iter().map(M::from_released).collect()
}

impl<M: HasReleasedForm> MessageBatch<M> {
    pub fn put(&mut self, item: M::Released) {
        self.put_message(M::from_released(item));
    }

    pub fn put_heavy(&mut self, item: M::Released, bytes: usize) {
        self.put_external(M::from_released(item), bytes);
    }

    pub fn put_answer(&mut self, handle: ReplyHandle, write: impl FnOnce(&mut Vec<u8>)) {
        self.put_reply(handle, write);
    }

    pub fn is_heavy(&self) -> bool {
        self.is_full()
    }

    pub fn take_items(&mut self) -> Vec<M::Released> {
        let messages = self.take_messages();
        messages.into_iter().map(M::into_released).collect()
    }

    pub fn recycle(mut self, items: Vec<M::Released>) -> Self {
        self.reset(from_released(items));
        self
    }
}

impl<W: Wake, M: HasReleasedForm> Mesh<W, M> {
    pub fn put(&mut self, core: CoreId, channel: Channel, item: M::Released) {
        self.send(core, channel, M::from_released(item));
    }

    pub fn has_room(&mut self, core: CoreId) -> bool {
        !self.is_congested(core)
    }

    pub fn next_asks(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        self.next_requests()
    }

    pub fn next_answers(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        self.next_responses()
    }

    pub fn recycle(&mut self, batch: MessageBatch<M>, items: Vec<M::Released>) {
        self.keep_spare(batch, from_released(items));
    }
}
