//! Stored values of enums and composite types keep their meaning when the type is altered.

use sql_types::internal::{Attribute, Datum, DefaultEnv, NO_TYPMOD, Type, UserKind};

fn mood(labels: &[(&str, f64)]) -> Type {
    Type::define(
        20_000,
        "mood",
        UserKind::Enum(
            labels
                .iter()
                .map(|(label, order)| ((*label).to_owned(), *order))
                .collect(),
        ),
    )
}

fn pair(fields: &[Option<(&str, Type)>]) -> Type {
    let attribute = |(name, ty): (&str, Type)| Attribute {
        name: name.to_owned(),
        ty,
        typmod: NO_TYPMOD,
    };
    Type::define(
        20_001,
        "pair",
        UserKind::Composite(fields.iter().map(|field| field.map(attribute)).collect()),
    )
}

fn parse(text: &str, ty: Type) -> Datum {
    Datum::from_text(text, ty, &DefaultEnv).unwrap()
}

#[test]
fn labels_can_be_added_and_renamed() {
    let old = mood(&[("low", 1.0), ("high", 2.0)]);
    let new = mood(&[("calm", 1.0), ("mid", 1.5), ("high", 2.0)]);
    assert_eq!(parse("low", old).to_text(new, &DefaultEnv), "calm");
    assert!(parse("low", old) < parse("mid", new) && parse("mid", new) < parse("high", old));
    assert_eq!(
        Datum::from_text("low", new, &DefaultEnv).unwrap_err().code,
        "22P02"
    );
}

#[test]
fn attributes_can_be_added_and_dropped() {
    let old = pair(&[Some(("a", Type::Int4)), Some(("b", Type::Text))])
        .array()
        .unwrap();
    let new = pair(&[None, Some(("b", Type::Text)), Some(("c", Type::Bool))])
        .array()
        .unwrap();
    let stored = old.to_stored(&parse(r#"{"(1,x)",NULL}"#, old));
    assert_eq!(
        new.restore(&stored).to_text(new, &DefaultEnv),
        r#"{"(x,)",NULL}"#
    );
}

#[test]
fn only_released_types_are_in_the_first_format() {
    assert!(
        [Type::Jsonb, Type::Array(&Type::Text), Type::OidVector]
            .into_iter()
            .all(Type::is_in_first_format)
    );
    assert!(
        ![Type::Inet, Type::Array(&Type::Bit), Type::Citext, mood(&[])]
            .into_iter()
            .any(Type::is_in_first_format)
    );
}
