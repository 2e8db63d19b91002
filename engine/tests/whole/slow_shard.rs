//! A shard that does not run delays only the requests that need it, and waiting cores sleep.

use base::fault_injection::{Bug, with_bug};
use base::mesh::batch::{BATCH_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX};
use base::slot_map::{CoreId, SlotMap};
use engine::mesh::channels::{Channel, Mesh};
use engine::mesh::message::CoreMessage;
use netio::sim::{DiskOptions, Sim, SimNet, SimOptions, SimWaker};
use netio::{Kernel, Options, Wait};
use shards::Slot;
use simulation::{Client, Recipe, World};
use std::time::Duration;

const CORES: u16 = 4;
/// The core of most connections, and the one that stops running.
const HOME: usize = 0;
const SLOW: usize = 3;

fn key_on(core: usize) -> String {
    let placement = SlotMap::new(CORES);
    let mut keys = (0..).map(|number| format!("key:{number}"));
    keys.find(|key| usize::from(placement.core_of(Slot::of(key.as_bytes())).0) == core)
        .unwrap()
}

fn recipe(seed: u64) -> Recipe {
    let mut recipe = Recipe::new(seed, CORES);
    recipe.network.short_one_in = 0;
    recipe
}

fn client_on(world: &mut World, core: usize) -> Client {
    loop {
        let mut client = world.client();
        let id = world.ask(&mut client, "CLIENT ID").to_string();
        let id: usize = id.trim_start_matches(':').parse().unwrap();
        if (id - 1) % usize::from(CORES) == core {
            return client;
        }
        client.close();
    }
}

/// Runs a few iterations of every core but the slow one.
fn run_others(world: &mut World) {
    for _ in 0..8 {
        world.net.advance(Duration::from_micros(50));
        for core in &mut world.cores[..SLOW] {
            let wait = core.wait();
            core.turn(wait).unwrap();
        }
    }
}

/// Sends a pipeline, and returns its replies without running the slow core.
fn ask_others(world: &mut World, client: &mut Client, lines: &[String]) -> Vec<String> {
    lines.iter().for_each(|line| client.send(line));
    let mut replies = Vec::new();
    for _ in 0..20 {
        run_others(world);
        client.pump();
        replies.extend(std::iter::from_fn(|| client.take_reply()).map(|reply| reply.to_string()));
    }
    replies
}

fn assert_others_serve_and_sleep(world: &mut World, bystander: &mut Client) {
    let [own, first, second] = [HOME, 1, 2].map(key_on);
    let lines = [
        format!("SET {first} 1"),
        format!("MSET {second} 2 {own} 3"),
        format!("MGET {first} {second}"),
        format!("RENAME {second} {first}"),
        "PUBLISH nobody listens".to_owned(),
        format!("DEL {first} {own}"),
    ];
    assert_eq!(
        ask_others(world, bystander, &lines),
        ["+OK", "+OK", r#"["1" "2"]"#, "+OK", ":0", ":2"]
    );
    for core in &mut world.cores[..SLOW] {
        assert_ne!(core.wait(), Wait::Poll);
    }
}

fn pushbacks(world: &mut World, client: &mut Client) -> u64 {
    let info = world.ask(client, "INFO everything").text();
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix("mesh_pushbacks:"));
    value.unwrap().parse().unwrap()
}

#[test]
fn requests_for_a_slow_shard_hold_up_no_others() {
    // With the small credit, most of the waiting clients are stalled before they are forwarded.
    for (seed, small_credit) in [(1, None), (2, Some(2000))] {
        let mut world = World::new(recipe(seed));
        let mut bystander = client_on(&mut world, HOME);
        let mut waiting: Vec<_> = (0..40).map(|_| client_on(&mut world, HOME)).collect();
        if let Some(bytes) = small_credit {
            world.cores[HOME].set_mesh_credit_bytes(bytes);
        }
        for client in &mut waiting {
            client.send(&format!("INCR {}", key_on(SLOW)));
            run_others(&mut world);
        }
        assert_others_serve_and_sleep(&mut world, &mut bystander);

        let replies = waiting
            .iter_mut()
            .map(|client| world.reply(client).to_string());
        assert!(replies.eq((1..=40).map(|count| format!(":{count}"))));
        let were_stalled = pushbacks(&mut world, &mut bystander) > 0;
        assert_eq!(were_stalled, small_credit.is_some());
    }
}

#[test]
fn a_publisher_waits_only_for_the_cores_of_its_subscribers() {
    const MESSAGES: usize = 80;
    let mut world = World::new(recipe(3));
    let mut subscriber = client_on(&mut world, SLOW);
    world.ask(&mut subscriber, "SUBSCRIBE news");
    let mut bystander = client_on(&mut world, HOME);
    let mut publisher = client_on(&mut world, HOME);
    let message = "m".repeat(200_000);
    for _ in 0..MESSAGES {
        publisher.send_words(&[b"PUBLISH", b"news", message.as_bytes()]);
    }
    for _ in 0..400 {
        publisher.pump();
        run_others(&mut world);
    }
    assert_others_serve_and_sleep(&mut world, &mut bystander);

    let mut received = 0;
    world.run_until("all messages", |_| {
        publisher.pump();
        subscriber.pump();
        received += std::iter::from_fn(|| subscriber.take_reply()).count();
        received == MESSAGES
    });
}

#[test]
fn a_core_sleeps_while_requests_wait_for_its_disk() {
    let recipe = recipe(4).with_directory("/data").set("durability", "batch");
    let mut world = World::new(recipe);
    world.recover();
    let key = key_on(1);
    let mut clients: Vec<_> = (0..30).map(|_| client_on(&mut world, HOME)).collect();
    world.net.disk(0).set_options(DiskOptions {
        latency_ns: 50_000_000..=50_000_000,
        ..DiskOptions::default()
    });
    // Each reply waits for the write, and together they exceed the commit queue's limit.
    clients[0].send(&format!("SETRANGE {key} 99999 x"));
    for client in &mut clients[1..] {
        run_others(&mut world);
        client.send(&format!("GETRANGE {key} 0 -1"));
    }
    run_others(&mut world);
    assert_ne!(world.cores[1].wait(), Wait::Poll);

    assert_eq!(world.reply(&mut clients[0]).to_string(), ":100000");
    for client in &mut clients[1..] {
        assert_eq!(world.reply(client).text().len(), 100_000);
    }
}

const SENDER: CoreId = CoreId(0);
const RECEIVER: CoreId = CoreId(1);

/// One end of a mesh of two cores, without an event loop.
struct End {
    mesh: Mesh<SimWaker>,
    kernel: Sim,
}

impl End {
    fn pair(net: &SimNet) -> [End; 2] {
        let kernels = [(); 2].map(|()| net.kernel(Options::default()));
        let wakers = kernels.each_ref().map(Kernel::waker);
        let mut meshes = Mesh::all(SlotMap::new(2)).into_iter();
        kernels.map(|kernel| {
            let mut mesh = meshes.next().unwrap();
            mesh.set_wakers(&wakers);
            End { mesh, kernel }
        })
    }

    fn publish(&mut self) {
        self.mesh.publish(&mut self.kernel, None);
    }

    fn send(&mut self, to: CoreId, channel: Channel, bytes: usize) {
        let outbox = self.mesh.outbox(to, channel);
        outbox.put_external(CoreMessage::Flushed, bytes);
        self.publish();
    }

    fn is_woken(&self, net: &SimNet) -> bool {
        // A wakeup takes time to arrive.
        net.advance(Duration::from_millis(10));
        net.has_input(&self.kernel.waker())
    }
}

/// Uses up the credit, and returns whether its return wakes the sender.
fn returned_credit_wakes(batch_bytes: usize) -> bool {
    let net = SimNet::new(1, SimOptions::default());
    let [mut sender, mut receiver] = End::pair(&net);
    let mut batches = 0;
    while !sender.mesh.is_congested(RECEIVER) {
        sender.send(RECEIVER, Channel::REQUESTS, batch_bytes);
        batches += 1;
    }
    assert!(batches >= BATCHES_IN_FLIGHT_MAX);
    let charged_bytes = batch_bytes.min(BATCH_BYTES_TARGET);
    assert!((batches - 1) * charged_bytes < BATCHES_IN_FLIGHT_MAX * BATCH_BYTES_TARGET);
    assert!(sender.mesh.may_sleep(|| true) && !sender.is_woken(&net));

    while receiver.mesh.has_work() {
        batches -= std::iter::from_fn(|| receiver.mesh.next_requests()).count();
        receiver.publish();
    }
    assert_eq!(batches, 0);
    assert!(!sender.mesh.is_congested(RECEIVER));
    sender.is_woken(&net)
}

#[test]
fn credit_bounds_a_queue_and_its_return_wakes_the_sender() {
    for batch_bytes in [100, 10_000, 10 * BATCH_BYTES_TARGET] {
        assert!(returned_credit_wakes(batch_bytes));
    }
    let bug = Bug::CreditReturnedSilently;
    assert!(!with_bug(bug, || returned_credit_wakes(10_000)));
}

#[test]
fn a_core_sleeps_until_its_responses_are_taken() {
    let net = SimNet::new(2, SimOptions::default());
    let [mut sender, mut receiver] = End::pair(&net);
    sender.send(RECEIVER, Channel::REQUESTS, 1);
    for _ in 0..BATCHES_IN_FLIGHT_MAX {
        receiver.send(SENDER, Channel::RESPONSES, BATCH_BYTES_TARGET);
    }
    assert!(receiver.mesh.next_requests().is_none());
    receiver.publish();
    assert!(receiver.mesh.may_sleep(|| true) && !receiver.is_woken(&net));

    while sender.mesh.has_work() {
        while sender.mesh.next_responses().is_some() {}
        sender.publish();
    }
    assert!(receiver.is_woken(&net));
    assert!(receiver.mesh.next_requests().is_some());
}

#[test]
fn the_end_of_a_push_backlog_wakes_the_sender() {
    let net = SimNet::new(3, SimOptions::default());
    let [mut sender, mut receiver] = End::pair(&net);
    while !sender.mesh.any_congested() {
        let message = CoreMessage::Flushed;
        sender.mesh.push(RECEIVER, message, None, 100_000);
    }
    sender.publish();
    assert!(sender.mesh.may_sleep(|| true) && !sender.is_woken(&net));

    let mut bytes_left = usize::MAX;
    while receiver.mesh.next_push(&mut bytes_left).is_some() {}
    receiver.publish();
    assert!(sender.is_woken(&net) && !sender.mesh.any_congested());
}

#[test]
fn a_publication_follows_a_write_without_waiting_for_its_reply() {
    let mut world = World::new(recipe(11));
    let mut subscriber = client_on(&mut world, 1);
    world.ask(&mut subscriber, "SUBSCRIBE changes");
    let mut reader = client_on(&mut world, SLOW);
    let mut publisher = client_on(&mut world, HOME);
    let key = key_on(SLOW);
    publisher.send(&format!("SET {key} new"));
    publisher.send(&format!("PUBLISH changes {key}"));
    let messages = ask_others(&mut world, &mut subscriber, &[]);
    assert_eq!(messages, [format!(r#"["message" "changes" "{key}"]"#)]);
    // The slow core receives this read in the same iteration as the write.
    reader.send(&format!("GET {key}"));
    run_others(&mut world);
    assert_eq!(world.reply(&mut reader).to_string(), r#""new""#);
    assert_eq!(world.reply(&mut publisher).to_string(), "+OK");
    assert_eq!(world.reply(&mut publisher).to_string(), ":1");
}

#[test]
fn a_blocking_command_sleeps_behind_requests_that_cannot_be_answered() {
    let mut world = World::new(recipe(12));
    let key = key_on(HOME);
    let mut reader = client_on(&mut world, SLOW);
    let mut worker = client_on(&mut world, HOME);
    let element = "e".repeat(BATCH_BYTES_TARGET);
    world.ask(&mut worker, &format!("RPUSH {{{key}}}large {element}"));
    world.cores[HOME].set_mesh_credit_bytes(1);
    // The slow core forwards two reads, and does not take the first reply, which fills a batch.
    for _ in 0..2 {
        reader.send(&format!("LRANGE {{{key}}}large 0 -1"));
        for _ in 0..2 {
            world.net.advance(Duration::from_millis(10));
            world.cores[SLOW].turn(Wait::Poll).unwrap();
        }
    }
    run_others(&mut world);
    worker.send(&format!("BLPOP {key} 0.001"));
    assert_eq!(ask_others(&mut world, &mut worker, &[]), [""; 0]);
    assert_ne!(world.cores[HOME].wait(), Wait::Poll);
    assert_eq!(world.reply(&mut worker).to_string(), "nil[]");
}
