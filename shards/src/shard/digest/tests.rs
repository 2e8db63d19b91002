//! A digest that commands interleave with must equal one of the data at its start.

use super::*;
use crate::command::test_support::execute;
use crate::partitions::{Change, Ownership, State};
use crate::rng::Rng;
use crate::snapshot::Step;
use crate::{KeySeed, ShardConfig, Slot};

const NOW: u64 = 1_000_000;
const CUTOFF: u64 = NOW + 100;

/// `@` is replaced by a hash tag, `#` by one of many numbers, and `%` by one of a few.
const WRITES: &str = "SET @s# v#,SET @s# v PX 50,SET @s# v PX 150,APPEND @s# x,SETRANGE @s# 3 \
    y,INCR @n#,DEL @s#,PEXPIRE @s# 500,PERSIST @s#,RENAME @s# @s%,RPUSH @l% #,LPOP @l%,LSET @l% 0 \
    #,SADD @t% m#,SREM @t% m#,ZADD @z% # m#,ZREM @z% m#,HSET @h% f# v,HDEL @h% f#,HPEXPIRE @h% 150 \
    FIELDS 1 f#,XADD @x% * f #,XGROUP CREATE @x% g# 0,XTRIM @x% MAXLEN 50,PFADD @p% #,SETBIT @b% # \
    1";
const RARE_WRITES: &str = "DEL @l%,RENAME @z% @z9,MOVE @h% 1,COPY @t% @t9 REPLACE";

fn write(shard: &mut Shard, rng: &mut Rng, templates: &str, now: u64) {
    let template = templates
        .split(',')
        .nth(rng.below(templates.split(',').count()))
        .unwrap();
    let tag = ["{a}", "{b}", "{c}"][rng.below(3)];
    execute(
        shard,
        &template
            .replace('@', tag)
            .replace('#', &rng.below(900).to_string())
            .replace('%', &rng.below(2).to_string()),
        now,
    );
}

fn filled(rng: &mut Rng) -> Shard {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(rng.next()),
        chance_seed: 1,
        db_count: 2,
    });
    for template in [
        "RPUSH @l0 #",
        "SADD @t0 m#",
        "ZADD @z0 # m#",
        "HSET @h0 f# v",
    ] {
        (0..2000).for_each(|_| write(&mut shard, rng, template, NOW));
    }
    (0..4000).for_each(|_| write(&mut shard, rng, WRITES, NOW));
    shard
}

fn at_once(shard: &mut Shard, id: u64) -> Digest {
    shard.begin_digest(id, CUTOFF);
    shard.step_digests(usize::MAX).unwrap()
}

#[test]
fn concurrent_changes_do_not_affect_a_digest() {
    let partition = PartitionId::of(Slot::of(b"a"));
    for seed in 0..8 {
        let mut rng = Rng::new(seed);
        let mut shard = filled(&mut rng);
        let expected = at_once(&mut shard, 1);
        shard.begin_digest(1, CUTOFF);
        shard.begin_digest(2, CUTOFF);
        shard.snapshot_begin(partition, NOW);
        let mut finished = Vec::new();
        let mut now = NOW;
        while shard.digests_in_progress() > 0 {
            now += 1;
            (0..10).for_each(|_| write(&mut shard, &mut rng, WRITES, now));
            shard.tick(now, 100);
            match (seed, now - NOW) {
                (1, 20) => shard.clear(Db(0)),
                (2, 20) => shard.swap(Db(0), Db(1)),
                (3, 20) => shard
                    .change_partition(
                        partition,
                        Change::Set(Ownership {
                            epoch: 1,
                            state: State::Moved(1),
                        }),
                    )
                    .unwrap(),
                (4.., _) => write(&mut shard, &mut rng, RARE_WRITES, now),
                _ => {}
            }
            if shard.snapshot_step(4, usize::MAX, &mut Vec::new()) != Step::More {
                shard.snapshot_begin(partition, now);
            }
            finished.extend(shard.step_digests(4));
        }
        assert_eq!(
            finished,
            [expected, Digest { id: 2, ..expected }],
            "seed {seed}"
        );
        assert!(
            now > NOW + 20 && at_once(&mut shard, 1).sum != expected.sum,
            "seed {seed}"
        );
    }
}
