//! Saving and restoring vector graphs.

use super::*;

const FIELD: &str =
    "v VECTOR HNSW 10 M 4 EF_CONSTRUCTION 40 TYPE FLOAT32 DIM 12 DISTANCE_METRIC L2";

fn built(count: usize, rng: &mut Rng) -> Fixture {
    let mut fixture = Fixture::new(FIELD);
    let common = rng.vector();
    (0..count).for_each(|key| {
        fixture.put(
            &key.to_string(),
            &[(
                "v",
                &blob(&if key % 50 == 0 {
                    common.clone()
                } else {
                    rng.vector()
                }),
            )],
        )
    });
    fixture.settle();
    fixture
}

fn save(index: &Index) -> Vec<Vec<u8>> {
    let mut cursor = GraphCursor::default();
    let next = || {
        let mut block = Vec::new();
        index.save_block(&mut cursor, &mut block).then_some(block)
    };
    std::iter::from_fn(next).collect()
}

/// Replaces the index as a restart does. Returns how many vectors are left to link.
fn restart(fixture: &mut Fixture, blocks: &[Vec<u8>]) -> u64 {
    fixture.index = Index::new(fixture.index.schema().clone(), 2);
    fixture.index.begin_restore();
    while !fixture
        .index
        .catch_up(&fixture.hashes, &mut fixture.running)
    {}
    let is_whole = blocks
        .iter()
        .all(|block| fixture.index.restore_block(block));
    fixture.index.end_restore(is_whole);
    fixture.index.stats(None).stats.pending_vectors
}

#[test]
fn only_what_changed_is_linked_again() {
    let mut rng = Rng(11);
    let mut fixture = built(1000, &mut rng);
    let blocks = save(&fixture.index);
    assert_eq!(restart(&mut fixture, &blocks), 0);
    assert_eq!(
        save(&fixture.index).concat().len() / 1000,
        blocks.concat().len() / 1000
    );
    (0..30).for_each(|key| fixture.put(&key.to_string(), &[]));
    (985..1015).for_each(|key| fixture.put(&key.to_string(), &[("v", &blob(&rng.vector()))]));
    assert!((30..150).contains(&restart(&mut fixture, &blocks)));
    fixture.settle();
    assert!(fixture.recall("*=>[KNN 10 @v $v OPTIONS]", &mut rng) >= 0.9);
    (0..1015).for_each(|key| fixture.put(&key.to_string(), &[]));
    assert_eq!(fixture.index.bytes(), Fixture::new(FIELD).index.bytes());
}

#[test]
fn damaged_blocks_never_panic() {
    let mut rng = Rng(12);
    let mut fixture = built(60, &mut rng);
    let blocks = save(&fixture.index);
    for _ in 0..300 {
        let mut damaged = blocks.clone();
        let block = &mut damaged[rng.below(blocks.len())];
        let at = rng.below(block.len() - 8);
        let from = rng.below(block.len() - 8);
        if rng.below(2) == 0 {
            block[at] = rng.below(4) as u8
        } else {
            block.copy_within(from..from + 8, at)
        }
        restart(&mut fixture, &damaged);
        fixture.put("0", &[("v", &blob(&rng.vector()))]);
        fixture.settle();
        assert_eq!(
            fixture
                .keys("*=>[KNN 3 @v $v EF_RUNTIME 1]", &rng.vector())
                .len(),
            3
        );
    }
}

#[test]
fn saved_blocks_keep_their_format() {
    let mut fixture = Fixture::new("v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    fixture.put("a", &[("v", &blob(&[1.0]))]);
    fixture.put("b", &[("v", &blob(&[2.0]))]);
    let [a, b] = [0x0e5e_0495_5041_496a_u64, 0xc406_2462_b196_19a1].map(u64::to_le_bytes);
    let block = [&[0][..], &a, &[0, 1, 1, 0], &b, &b, &[0, 1, 1, 0], &a].concat();
    assert_eq!(restart(&mut fixture, &[block]), 0);
}

#[test]
fn linking_pauses_within_a_node_and_survives_changes_meanwhile() {
    let mut rng = Rng(13);
    let mut fixture = built(300, &mut rng);
    let pending = |fixture: &Fixture| fixture.index.stats(None).stats.pending_vectors;
    let vector = rng.vector();
    fixture.put("new", &[("v", &blob(&vector))]);
    fixture.index.link_vectors();
    assert_eq!(pending(&fixture), 1, "a node takes more than one slice");
    while pending(&fixture) > 0 {
        let nearest = fixture.keys("*=>[KNN 1 @v $v]", &vector);
        assert!(nearest.iter().eq([b"new"]));
        fixture.index.link_vectors();
    }

    for _ in 0..3000 {
        let key = rng.below(300).to_string();
        match rng.below(12) {
            0 => fixture.put(&key, &[]),
            1 | 2 => fixture.put(&key, &[("v", &blob(&rng.vector()))]),
            _ => fixture.index.link_vectors(),
        }
    }
    fixture.settle();
    assert!(fixture.recall("*=>[KNN 10 @v $v OPTIONS]", &mut rng) >= 0.9);
}
