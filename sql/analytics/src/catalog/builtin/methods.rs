//! The rows that describe access methods and operator classes.

use sql_executor::Row;
use sql_planner::metadata::Oid;
use sql_types::Type;
use sql_types::index::OperatorClass;

use super::{BTREE, HEAP, numbered, types};

const HASH: Oid = 405;
const GIST: Oid = 783;
const GIN: Oid = 2742;
const BRIN: Oid = 3580;
const SPGIST: Oid = 4000;
const HNSW: Oid = 13_512;
const IVFFLAT: Oid = 13_513;

/// The classes other than the defaults of ordered types: the methods, the name, the indexed type,
/// and whether it is that type's default.
const CLASSES: &[(&[Oid], &str, &str, bool)] = &[
    (&[BTREE, HASH], "text_pattern_ops", "text", false),
    (&[BTREE, HASH], "varchar_ops", "text", false),
    (&[BTREE, HASH], "varchar_pattern_ops", "text", false),
    (&[BTREE, HASH], "bpchar_pattern_ops", "bpchar", false),
    (&[BTREE, HASH], "cidr_ops", "inet", false),
    (&[GIN], "array_ops", "anyarray", true),
    (&[GIN], "jsonb_ops", "jsonb", true),
    (&[GIN], "jsonb_path_ops", "jsonb", false),
    (&[GIN], "gin_trgm_ops", "text", false),
    (&[GIN, GIST], "tsvector_ops", "tsvector", true),
    (&[GIN], "gin_hstore_ops", "hstore", true),
    (&[GIST], "gist_hstore_ops", "hstore", true),
    (&[GIST], "gist_ltree_ops", "ltree", true),
    (&[GIST], "gist__ltree_ops", "_ltree", true),
    (&[HNSW], "vector_l1_ops", "vector", false),
    (&[HNSW], "vector_l2_ops", "vector", false),
    (&[IVFFLAT], "vector_l2_ops", "vector", true),
    (&[HNSW, IVFFLAT], "vector_ip_ops", "vector", false),
    (&[HNSW, IVFFLAT], "vector_cosine_ops", "vector", false),
    (&[HNSW], "halfvec_l1_ops", "halfvec", false),
    (&[HNSW, IVFFLAT], "halfvec_l2_ops", "halfvec", false),
    (&[HNSW, IVFFLAT], "halfvec_ip_ops", "halfvec", false),
    (&[HNSW, IVFFLAT], "halfvec_cosine_ops", "halfvec", false),
    (&[GIST, SPGIST], "box_ops", "box", true),
    (&[BRIN], "box_inclusion_ops", "box", true),
    (&[GIST], "gist_trgm_ops", "text", false),
    (&[GIST], "inet_ops", "inet", false),
    (&[GIST], "point_ops", "point", true),
    (&[GIST, SPGIST], "range_ops", "anyrange", true),
    (&[SPGIST], "inet_ops", "inet", true),
    (&[SPGIST], "text_ops", "text", true),
    (&[SPGIST], "quad_point_ops", "point", true),
    (&[SPGIST], "kd_point_ops", "point", false),
];

pub(super) fn rows() -> Vec<Row> {
    let indexes = [
        (BTREE, "btree"),
        (HASH, "hash"),
        (GIST, "gist"),
        (GIN, "gin"),
        (BRIN, "brin"),
        (SPGIST, "spgist"),
        (HNSW, "hnsw"),
        (IVFFLAT, "ivfflat"),
    ];
    indexes
        .into_iter()
        .map(|(oid, name)| row![oid, name, "i"])
        .chain([row![HEAP, "heap", "t"]])
        .collect()
}

pub(super) fn classes() -> Vec<Row> {
    let stored = types::scalars()
        .filter(|ty| !ty.is_pseudo() && ty.is_ordered() && indexed_type(*ty) == *ty);
    let ordered = stored
        .chain([
            Type::AnyArray,
            Type::AnyEnum,
            Type::AnyRange,
            Type::AnyMultirange,
            Type::Record,
        ])
        .flat_map(|ty| {
            let name = ty.catalog_name();
            let name = name.trim_start_matches("any");
            [(BTREE, "ops"), (HASH, "ops"), (BRIN, "minmax_ops")]
                .map(|(method, suffix)| (method, format!("{name}_{suffix}"), ty, true))
        });
    let scalars = types::scalars().filter(|ty| !ty.is_pseudo() && indexed_type(*ty) == *ty);
    let of_extensions = scalars.flat_map(|ty| {
        let methods = [(GIN, "gin", ""), (GIST, "gist", "gist_")].into_iter();
        let provided = methods.filter(move |(_, name, _)| {
            OperatorClass::resolve(name, None, ty).is_ok_and(|(_, extension)| extension.is_some())
        });
        provided.map(move |(method, _, prefix)| {
            (
                method,
                format!("{prefix}{}_ops", ty.catalog_name()),
                ty,
                true,
            )
        })
    });
    let declared = CLASSES.iter().flat_map(|&(methods, name, ty, is_default)| {
        methods.iter().filter_map(move |method| {
            Some((*method, name.to_owned(), Type::from_name(ty)?, is_default))
        })
    });
    let describe = |(method, name, ty, is_default): (Oid, String, Type, bool)| {
        (
            format!("{method} {name}"),
            row![method, name, ty.oid(), is_default],
        )
    };
    let mut rows = numbered(ordered.chain(of_extensions).chain(declared).map(describe));
    for row in &mut rows {
        row.insert(3, row[0].clone());
    }
    rows
}

/// Each class is a family of its own, with the same OID.
pub(super) fn families() -> Vec<Row> {
    classes().into_iter().map(|row| row[..3].to_vec()).collect()
}

/// The type whose operator classes apply to this one.
pub(super) fn indexed_type(ty: Type) -> Type {
    match ty.base() {
        Type::Varchar | Type::Citext => Type::Text,
        Type::Cidr => Type::Inet,
        Type::Array(_) => Type::AnyArray,
        ty if ty.is_oid() => Type::Oid,
        ty if ty.is_enum() => Type::AnyEnum,
        ty if ty.subtype().is_some() => Type::AnyRange,
        ty if ty.member_range().is_some() => Type::AnyMultirange,
        ty if ty.is_row() => Type::Record,
        ty => ty,
    }
}
