//! Tests of the API rules on small in-memory workspaces.

use super::*;

/// `app` uses the package `app-base` under the key `foundation`, and the package `app-tools` under
/// its library name `kit`.
fn workspace(app: &str, base: &str, extra: &[(&str, &str)]) -> Vec<File> {
    let root = "workspace.members = ['app', 'app/base', 'tools']
        workspace.dependencies.foundation = { path = 'app/base', package = 'app-base' }";
    let manifest = "package.name = 'app'
        dependencies = { foundation.workspace = true, app-tools.path = '../tools' }";
    let files = [
        ("Cargo.toml", root),
        ("app/Cargo.toml", manifest),
        ("app/src/lib.rs", app),
        ("app/base/Cargo.toml", "package.name = 'app-base'"),
        ("app/base/src/lib.rs", &format!("#![doc(hidden)] {base}")),
        (
            "tools/Cargo.toml",
            "package.name = 'app-tools'\nlib.name = 'kit'",
        ),
    ];
    files
        .iter()
        .chain(extra)
        .map(|(path, text)| File::new(path, text))
        .collect()
}

fn findings(released: &str, app: &str, base: &str, extra: &[(&str, &str)]) -> Vec<Finding> {
    let listing = list(&workspace(released, "", &[]), None).unwrap();
    check(&workspace(
        app,
        base,
        &[&[(LISTING, listing.as_str())], extra].concat(),
    ))
}

/// Checks the findings after `app` changed from `released`. Each is given as its rule and its path.
#[track_caller]
fn expect_with_base(released: &str, app: &str, base: &str, expected: &[&str]) {
    let found = findings(released, app, base, &[]);
    let found: Vec<String> = found
        .iter()
        .map(|found| format!("{} {}", found.rule, found.what.split('`').nth(1).unwrap()))
        .collect();
    assert_eq!(found, expected);
}

#[track_caller]
fn expect(released: &str, app: &str, expected: &[&str]) {
    expect_with_base(released, app, "", expected);
}

#[test]
fn lists_members_once_with_normalized_signatures() {
    let app = "pub mod a; mod b; pub use self::{a::{self as c, *}, a::Key as Id}; #[cfg(test)] pub \
        mod tests;";
    let a = "#[derive(Clone)] pub struct Key { pub bytes: [u8; crate::b::LEN], size: u8 }";
    let b = "use std::io::Error as IoError;
        pub(crate) const LEN: usize = 4;
        type Outcome<T> = Result<T, IoError>;
        impl super::Id {
            pub fn read<'a, R: std::io::Read>(&'a mut self, from: R) -> Outcome<Self> {}
            pub(crate) fn internal() {}
            #[cfg(test)] pub fn for_tests() {}
        }
        impl From<super::Id> for u32 {}";
    let sql = [
        ("sql/Cargo.toml", "workspace.members = ['t']"),
        ("sql/t/Cargo.toml", "package.name = 'sql-t'"),
    ];
    let sources = [
        ("app/src/a/mod.rs", a),
        ("app/src/b.rs", b),
        (
            "sql/t/src/lib.rs",
            "#[macro_export] macro_rules! m { () => {} }",
        ),
    ];
    let expected = "\
app: mod
app::Id: = app::Key
app::Key: struct
  .bytes: [u8; 4]
  ::read(): fn<U0>(&mut self, U0) -> Result<Key, Error> where U0: Read
  impl Clone | From<Key> for u32
app::a: mod
app::a::Key: = app::Key
app::c: mod
app::c::Key: = app::Key
app_base: mod
sql_t: mod
sql_t::m!: macro
";
    assert_eq!(
        list(&workspace(app, "", &[&sql[..], &sources].concat()), None).unwrap(),
        expected
    );
    assert_eq!(Listing::parse(expected).unwrap().to_string(), expected);
}

#[test]
fn next_listing_keeps_released_hidden_items_and_omits_unstable_ones() {
    let listing = list(&workspace("#[doc(hidden)] pub fn old() {}", "", &[]), None).unwrap();
    let files = workspace(
        "#[doc(hidden)] pub fn old() {} #[doc(hidden)] pub fn new() {}",
        "pub struct S;",
        &[],
    );
    assert_eq!(
        list(&files, Some(&listing)).unwrap(),
        "app: mod\napp::old(): fn()\napp_base: mod\n"
    );
}

#[test]
fn items_may_move_to_another_crate_under_another_name() {
    let released = "pub mod log { pub struct Lane; impl Lane { pub fn new() -> Lane {} } pub fn \
        open(lane: &Lane) {} }";
    let base = "pub mod wal { pub struct Queue; pub fn open(queue: &Queue) {} } mod x { impl \
        crate::wal::Queue { pub fn new() -> Self {} } }";
    expect_with_base(
        released,
        "pub mod log { pub use foundation::wal::{Queue as Lane, open}; }",
        base,
        &[],
    );
    expect_with_base(
        released,
        "pub use ::foundation::wal as log;",
        &base.replace("Queue", "Lane"),
        &[],
    );
    expect_with_base(
        released,
        "pub mod log { pub use foundation::wal::*; }",
        &base.replace("Queue", "Lane"),
        &[],
    );
    assert_eq!(
        findings(
            "pub fn f() {}",
            "pub use kit::f;",
            "",
            &[("tools/src/lib.rs", "#![doc(hidden)] pub fn f() {}")]
        ),
        []
    );
}

#[test]
fn globs_respect_visibility_shadowing_and_cycles() {
    expect(
        "pub fn f() {}",
        "mod a { pub use super::*; pub fn f() {} pub(crate) fn g() {} } pub use a::*;",
        &[],
    );
    expect(
        "pub fn f() {}",
        "mod a { pub fn f(x: u8) {} } pub use a::*; pub fn f() {}",
        &[],
    );
    expect(
        "pub fn f() {}",
        "mod a { pub fn f() {} } use a::*;",
        &["api-break app::f()"],
    );
}

#[test]
fn an_alias_has_the_members_of_its_type() {
    let released = "pub struct Log { pub sink: u8 } impl Log { pub fn put<K>(&self, key: K) -> u8 \
        {} pub fn byte() {} } pub fn open() -> Log {}";
    let generic = "pub struct Wal<S: Copy> { pub sink: S }
        impl<X: Copy> Wal<X> { pub fn put<K>(&self, key: K) -> X {} }
        impl Wal<u8> { pub fn byte() {} }
        pub fn open() -> Wal<u8> {}";
    expect_with_base(
        released,
        "pub type Log = foundation::Wal<u8>; pub use foundation::open;",
        generic,
        &[],
    );
    let broken = [
        "api-break app::Log.sink",
        "api-break app::Log::put()",
        "api-break app::Log::byte()",
        "api-break app::open()",
    ];
    expect_with_base(
        released,
        "pub type Log = foundation::Wal<i8>; pub use foundation::open;",
        generic,
        &broken,
    );
    expect(
        "pub struct S { pub a: u8 }",
        "pub struct S<T = u8> { pub a: T }",
        &[],
    );
    expect_with_base(
        "pub enum E { A }",
        "pub type E = foundation::F;",
        "pub enum F { A }",
        &["api-break app::E"],
    );
}

#[test]
fn removed_items_break() {
    expect("pub mod m { pub fn f() {} }", "", &["api-break app::m"]);
    expect(
        "pub mod m {} pub fn m() {}",
        "pub mod m {} #[cfg(test)] pub fn m() {}",
        &["api-break app::m()"],
    );
    expect(
        "pub enum E { A(u8), B }",
        "pub enum E { B }",
        &["api-break app::E::A"],
    );
    expect(
        "pub struct S; impl S { pub const C: u8 = 0; }",
        "pub struct S;",
        &["api-break app::S::C"],
    );
    expect(
        "#[derive(Clone, Copy)] pub struct S;",
        "pub struct S; impl Clone for S {}",
        &["api-break app::S impl Copy"],
    );
}

#[test]
fn changed_signatures_break() {
    for changed in [
        "pub fn f(a: &u8) {}",
        "pub const fn f(a: &mut u8) {}",
        "pub const fn f(a: &'static u8) {}",
        "pub const unsafe fn f(a: &u8) {}",
    ] {
        expect(
            "pub const fn f(a: &u8) {}",
            changed,
            &["api-break app::f()"],
        );
    }
    expect(
        "pub fn f<T: Copy>(a: T) {}",
        "pub const fn f<V>(b: V) where V: Copy {}",
        &[],
    );
    expect(
        "pub fn f<T>(a: T) {}",
        "pub fn f<T: Copy>(a: T) {}",
        &["api-break app::f()"],
    );
}

#[test]
fn types_with_the_same_name_are_distinct() {
    let types = "pub mod a { pub struct E; } pub mod b { pub struct E; }";
    expect(
        &format!("{types} pub fn f(e: a::E) {{}}"),
        &format!("{types} pub fn f(e: b::E) {{}}"),
        &["api-break app::f()"],
    );
    expect(
        "pub struct A; pub use A as B;",
        "pub struct A; pub struct B;",
        &["api-break app::B"],
    );
}

#[test]
fn types_that_only_a_signature_exposes_are_checked() {
    let released = "mod m { pub struct S; impl S { pub fn get() {} } } pub fn f() -> m::S {}";
    expect(
        released,
        &released.replace("pub fn get", "fn get"),
        &["api-break ?S::get()"],
    );
}

#[test]
fn exhaustive_types_cannot_grow() {
    expect(
        "pub enum E { A }",
        "pub enum E { A, #[doc(hidden)] B(u8) }",
        &["api-break app::E::B"],
    );
    expect(
        "pub enum E { A }",
        "#[non_exhaustive] pub enum E { A }",
        &["api-break app::E"],
    );
    expect(
        "#[non_exhaustive] pub enum E { A(u8) }",
        "#[non_exhaustive] pub enum E { A(u8, u8) }",
        &["api-break app::E::A.1"],
    );
    expect(
        "pub enum E { A }",
        "pub enum E { #[non_exhaustive] A }",
        &["api-break app::E::A"],
    );
    expect(
        "pub struct S { pub a: u8 }",
        "pub struct S { pub a: u8, #[doc(hidden)] pub b: u8 }",
        &["api-break app::S.b"],
    );
    expect(
        "pub struct S { pub a: u8 }",
        "pub struct S { pub a: u8, b: u8 }",
        &["api-break app::S"],
    );
    expect("pub struct S;", "pub struct S {}", &["api-break app::S"]);
}

#[test]
fn open_types_may_gain_variants_private_fields_and_impls() {
    expect(
        "#[non_exhaustive] pub enum E { A }",
        "#[non_exhaustive] #[derive(Debug)] pub enum E { A, B(u8) }",
        &[],
    );
    expect(
        "pub struct S { a: u8 }",
        "pub struct S { a: u8, b: u8 } impl Default for S {}",
        &[],
    );
}

#[test]
fn traits_cannot_gain_requirements() {
    expect(
        "pub trait T {}",
        "pub trait T { #[doc(hidden)] fn f(); }",
        &["api-break app::T::f()"],
    );
    expect(
        "pub trait T {}",
        "pub trait T: Send {}",
        &["api-break app::T"],
    );
    expect(
        "pub trait T { fn f() {} }",
        "pub trait T { fn f(); }",
        &["api-break app::T::f()"],
    );
    expect(
        "pub trait T { fn f(); }",
        "pub trait T { fn f() {} #[doc(hidden)] fn g() {} fn h() {} }",
        &["api-growth app::T::h()"],
    );
}

#[test]
fn new_items_must_be_hidden() {
    expect(
        "",
        "pub mod m { pub fn f() {} } pub struct S;",
        &["api-growth app::S", "api-growth app::m"],
    );
    expect(
        "",
        "#[doc(hidden)] pub struct S; #[doc(hidden)] pub mod m { pub mod n { pub fn f() {} } }",
        &[],
    );
    expect(
        "pub struct S;",
        "pub struct S; pub use S as R;",
        &["api-growth app::R"],
    );
    assert_eq!(
        findings("", "", "", &[("tools/src/lib.rs", "pub fn f() {}")])[0].rule,
        "api-growth"
    );
}

#[test]
fn visible_paths_into_hidden_modules_are_growth() {
    let base = "pub mod m { pub fn f() {} #[doc(hidden)] pub fn g() {} }";
    expect_with_base(
        "",
        "pub use foundation::m::f;",
        base,
        &["api-growth app::f()"],
    );
    expect_with_base(
        "",
        "pub use foundation::m::*;",
        base,
        &["api-growth app::f()"],
    );
    expect_with_base(
        "pub mod m {}",
        "pub use foundation::m;",
        base,
        &["api-growth app::m::f()"],
    );
    expect_with_base("", "#[doc(hidden)] pub use foundation::m::f;", base, &[]);
}

#[test]
fn new_members_must_be_hidden() {
    let grown = "pub struct S { a: u8, pub b: u8 } impl S { pub fn f() {} }";
    expect(
        "pub struct S { a: u8 }",
        grown,
        &["api-growth app::S.b", "api-growth app::S::f()"],
    );
    expect_with_base(
        "pub struct S { a: u8 }",
        "pub use foundation::S;",
        grown,
        &[],
    );
    expect(
        "pub struct S;",
        "pub struct S; impl S { #[doc(hidden)] pub fn f() {} } #[doc(hidden)] impl S { pub fn g() \
         {} }",
        &[],
    );
}

#[test]
fn exceptions_need_a_matching_change_and_a_reason() {
    let run = |app: &str, exceptions: &str| -> Vec<&str> {
        findings(
            "pub fn f(a: &mut u8) {}",
            app,
            "",
            &[(EXCEPTIONS, exceptions)],
        )
        .iter()
        .map(|found| found.rule)
        .collect()
    };
    let exception = "# A comment.\napp::f(): fn(&u8) # `&mut` coerces";
    assert!(run("pub fn f(a: &u8) {}", exception).is_empty());
    assert!(
        run(
            "#[generate(f)] struct S;",
            "app::f(): unlisted # an attribute macro generates it"
        )
        .is_empty()
    );
    assert_eq!(
        run("pub fn f(a: &u8) {}", "app::f(): fn(&u8)"),
        ["api-exception"]
    );
    assert_eq!(run("pub fn f(a: &mut u8) {}", exception), ["api-exception"]);
    assert_eq!(
        run("pub fn f(a: u8) {}", exception),
        ["api-break", "api-exception"]
    );
}

#[test]
fn findings_point_to_the_source_line() {
    let found = findings(
        "pub struct S;",
        "pub struct S; mod m;",
        "",
        &[("app/src/m.rs", "impl crate::S {\n pub fn f() {} }")],
    );
    assert!(
        found[0]
            .to_string()
            .starts_with("app/src/m.rs:2: api-growth: `app::S::f()`"),
        "{found:?}"
    );
}

#[test]
fn unreadable_input_fails_the_check() {
    assert!(
        check(&workspace("", "", &[]))[0]
            .what
            .contains("the listing is missing")
    );
    assert!(
        findings("", "\npub fn", "", &[])[0]
            .what
            .contains("app/src/lib.rs:")
    );
    assert!(
        findings("", "mod absent;", "", &[])[0]
            .what
            .contains("app/src/absent.rs does not exist")
    );
}

#[test]
fn hidden_variants_of_open_enums_are_unstable_unless_released() {
    let app = "#[non_exhaustive] pub enum E { A, #[doc(hidden)] B }";
    let listing = "app: mod\napp::E: enum\n  ::A: unit variant\n";
    assert_eq!(
        list(&workspace(app, "", &[]), Some(listing)).unwrap(),
        listing
    );
    expect(
        app,
        "#[non_exhaustive] pub enum E { A }",
        &["api-break app::E::B"],
    );
    expect(app, app, &[]);
}

#[test]
fn the_rust_sdk_is_checked() {
    let manifest = (
        "sdk/rust/Cargo.toml",
        "[workspace]\n[package]\nname = 'sdk'",
    );
    let sdk = |code, listing| {
        workspace(
            "",
            "",
            &[manifest, ("sdk/rust/src/lib.rs", code), (LISTING, listing)],
        )
    };
    let listing = list(&sdk("pub fn connect() {}", ""), None).unwrap();
    assert_eq!(check(&sdk("pub fn connect() {}", &listing)), []);
    let found = check(&sdk("pub fn connect(port: u16) {}", &listing));
    assert!(
        found[0]
            .to_string()
            .starts_with("sdk/rust/src/lib.rs:1: api-break: `sdk::connect()`"),
        "{found:?}"
    );
}

#[test]
fn generated_types_are_checked() {
    let released = "macro_rules! types { ($($name:ident: $oid:literal;)*) => { pub enum Type { \
        $($name,)* } } } types! { Bool: 16; }";
    expect(released, "pub enum Type { Bool }", &[]);
    expect(
        released,
        &released.replace("16;", "16; Text: 25;"),
        &["api-break app::Type::Text"],
    );
    expect(
        released,
        &released.replace("pub enum", "#[non_exhaustive] pub enum"),
        &["api-break app::Type"],
    );
}

#[test]
fn generated_associated_items_are_checked() {
    let released = "macro_rules! get { ($vis:vis fn $type:ty) => { $vis fn get() -> $type {} } }
        pub struct S; impl S { get!(pub fn u8); }
        pub trait T { get!(fn u8); }";
    expect(
        released,
        "pub struct S; impl S { pub fn get() -> u8 {} } pub trait T { fn get() -> u8 {} }",
        &[],
    );
    expect(
        released,
        &released.replace("u8", "i8"),
        &["api-break app::S::get()", "api-break app::T::get()"],
    );
}

#[test]
fn fragments_keep_their_meaning() {
    let generated =
        "macro_rules! inner { ($type:tt $size:tt) => { impl $type { pub fn f() -> [u8; $size * 2] \
         {} } } }
        macro_rules! outer { ($type:ty, $size:expr, $hide:meta) => { inner!($type $size); #[$hide] \
         pub fn g() {} } }
        pub struct S; outer!(crate::S, 1 + 2, doc(hidden));";
    expect(
        "pub struct S; impl S { pub fn f() -> [u8; (1 + 2) * 2] {} }",
        generated,
        &[],
    );
}

#[test]
fn macros_are_found_in_outer_modules_imports_and_other_crates() {
    let released = "pub mod a { pub fn f(id: u8) {} }";
    let definition = "macro_rules! m { ($name:ident) => { pub fn $name(id: $crate::Id) {} } }";
    expect(
        released,
        &format!("type Id = u8; {definition} pub mod a {{ m!(f); }}"),
        &[],
    );
    expect(
        released,
        &format!(
            "type Id = u8; pub mod a {{ use crate::b::m; m!(f); }} mod b {{ {definition} \
             pub(crate) use m; }}"
        ),
        &[],
    );
    expect(
        released,
        &format!(
            "type Id = u8; macro_rules! define {{ () => {{ {definition} }} }} define!(); pub mod a \
             {{ m!(f); }}"
        ),
        &[],
    );
    expect_with_base(
        released,
        "pub mod a { foundation::m!(f); }",
        &format!("pub type Id = u8; #[macro_export] {definition}"),
        &[],
    );
}

#[test]
fn public_thread_locals_are_checked() {
    let released = "thread_local! { static A: u8 = 0; pub static B: u8 = const { 0 }; }";
    expect(
        released,
        &released.replace("u8", "i8"),
        &["api-break app::B"],
    );
}

#[test]
fn a_macro_that_cannot_be_expanded_fails_the_check() {
    for (app, cause) in [
        ("mod private { m!(); }", "no definition found"),
        ("struct S; impl S { m!(); }", "no definition found"),
        ("trait T { m!(); }", "no definition found"),
        ("include!(\"items.rs\");", "no definition found"),
        ("macro_rules! m { (a) => {} } m!(b);", "no rule matches"),
        ("macro_rules! m { () => { 1 } } m!();", "expected"),
        ("macro_rules! m { () => { m!(); } } m!();", "too deep"),
        (
            "macro_rules! m { () => {} } mod a { macro_rules! m { () => {} } m!(); }",
            "several macros",
        ),
    ] {
        let found = findings("", app, "", &[]);
        assert!(
            found[0].what.contains("app/src/lib.rs:1: cannot expand")
                && found[0].what.contains(cause),
            "{app}: {found:?}"
        );
    }
    expect(
        "",
        "#[cfg(test)] m!(); struct S; impl S { #[cfg(test)] m!(); } fn f() { m!(); }",
        &[],
    );
}

#[test]
fn items_of_earlier_releases_stay_protected() {
    let earlier = [(
        "ci/fixtures/released/earlier/rust-api.txt",
        "app: mod\napp::both(): fn()\napp::old(): fn()\n",
    )];
    let latest = "pub fn both() {} pub fn new() {}";
    let rules = |app: &str| -> Vec<&str> {
        findings(latest, app, "", &earlier)
            .iter()
            .map(|found| found.rule)
            .collect()
    };
    assert_eq!(rules(latest), ["api-break"]);
    assert!(rules(&format!("{latest} pub fn old() {{}}")).is_empty());
    let compat =
        format!("{latest} mod compat {{ pub fn old() {{}} }} #[doc(hidden)] pub use compat::old;");
    assert!(rules(&compat).is_empty());
    assert_eq!(rules(&compat.replace("old()", "old(a: u8)")), ["api-break"]);
    assert_eq!(
        rules(&compat.replace("pub fn both", "fn both")),
        ["api-break"],
        "a break of both releases is reported once"
    );
}
