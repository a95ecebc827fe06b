//! Tests which changes count as breaks.

use std::path::Path;

use crate::listing::Listing;
use crate::workspace::Workspace;

const RELEASED: &str = "
    use std::io;
    pub use self::inner::*;
    pub mod errors { pub use crate::inner::Open as Error; }
    mod inner {
        #[derive(Clone, Debug)] pub enum Closed { Unit, Pair { left: u8 }, /* Closed */ }
        #[non_exhaustive] pub enum Open { First, #[non_exhaustive] Second { a: u8, }, /* Open */ }
        pub struct Plain { pub size: u32, /* Plain */ }
        pub struct Opaque { pub shown: u8, secret: u8, /* Opaque */ }
        impl Opaque {
            pub const fn new(plain: Plain) -> Self { loop {} }
            #[doc(hidden)] pub fn internal() {}
            #[cfg(test)] pub fn for_tests() {}
            /* methods */
        }
        impl From<u8> for Opaque {}
        pub(crate) trait Sealed {}
    }
    pub trait Port: Send { fn send(&self); fn flush(&self) {} /* Port */ }
    pub trait Kind: inner::Sealed { /* Kind */ }
    pub fn run<T: Clone + Send>(input: T) -> io::Result<Closed> { loop {} }
    macro_rules! calls {
        ($($name:ident $(= $key:literal)? => $reply:ty),* $(,)?) => {
            pub enum Request { $($name($reply)),* }
        };
    }
    calls! { Fetch = 1 => Vec<u8>, List => (), /* calls */ }
    /* items */
";

/// Returns the breaks after these replacements in the released source.
fn breaks(replacements: &[(&str, &str)]) -> Vec<String> {
    let read = |source: &str| {
        let mut workspace = Workspace::default();
        workspace.add_crate("demo", source, Path::new(""));
        workspace
    };

    let mut source = RELEASED.to_owned();
    for (from, to) in replacements {
        assert!(source.contains(from), "{from}");
        source = source.replace(from, to);
    }
    Listing::parse(&Listing::of_release(&read(RELEASED)).to_string()).breaks(&read(&source))
}

#[test]
fn removals_changes_and_additions_to_exhaustive_types_are_breaks() {
    for (from, to, expected) in [
        ("/* Closed */", "Added", "now: exhaustive {Added, Pair, Unit}"),
        ("left: u8", "left: u8, right: u8", "now: exhaustive Pair {left, right}"),
        ("/* calls */", "Added => u8", "now: exhaustive {Added, Fetch, List}"),
        ("/* Plain */", "pub added: u8", "now: exhaustive {added, size}"),
        ("/* Plain */", "added: u8", "was: exhaustive {size}"),
        ("pub struct Plain", "#[non_exhaustive] pub struct Plain", "was: exhaustive {size}"),
        ("First,", "", "was: variant First"),
        ("a: u8", "a: u16", "now: field Second.a: u16"),
        ("pub shown", "shown", "was: field shown: u8"),
        ("Clone, Debug", "Debug", "was: impl Clone"),
        ("impl From<u8> for Opaque {}", "", "was: impl From<u8>"),
        ("pub const fn new", "pub fn new", "was: const fn new"),
        ("pub const fn new", "pub(crate) const fn new", "was: fn new(Plain) -> Self"),
        ("plain: Plain", "plain: &Plain", "now: fn new(&Plain) -> Self"),
        ("use std::io;", "use std::fmt as io;", "now: fn run<T>(T) -> fmt::Result<Closed>"),
        ("Clone + Send", "Clone + Send + Sync", "where T: Clone; T: Send; T: Sync"),
        ("/* Port */", "fn added();", "now: implementable where Send; fn added; fn send"),
        ("fn flush(&self) {}", "fn flush(&self);", "where Send; fn flush; fn send"),
        ("fn send(&self)", "fn send(&mut self)", "now: fn send(&mut self)"),
        ("Port: Send", "Port: Send + Sync", "now: implementable where Send; Sync; fn send"),
        ("Port: Send", "Port", "was: extends Send"),
        ("Open as Error", "Open", "demo::errors::Error (type) is gone"),
        ("pub use self::inner::*", "use self::inner::*", "demo::Plain (type) is gone"),
        ("pub fn run", "#[cfg(test)] pub fn run", "demo::run (value) is gone"),
    ] {
        let found = breaks(&[(from, to)]).join("\n");
        assert!(found.contains(expected), "`{from}` became `{to}`:\n{found}");
    }
}

#[test]
fn compatible_changes_are_not_breaks() {
    let changes: [&[_]; 15] = [
        &[("/* items */", "pub struct Added; pub fn added() {} impl Port for Plain {}")],
        &[("/* methods */", "pub fn added(&self) {}")],
        &[("/* Open */", "Added")],
        &[("a: u8,", "a: u8, b: u8")],
        &[("/* Opaque */", "pub added: u8")],
        &[("/* Port */", "fn added() {}"), ("fn send(&self);", "fn send(&self) {}")],
        &[("/* Kind */", "fn added();")],
        &[("Clone, Debug", "Debug, Eq"), ("/* items */", "impl Clone for Closed {}")],
        &[
            ("<T: Clone + Send>(input: T)", "<T>(mut renamed: T)"),
            ("Closed> {", "Closed> where T: Send {"),
        ],
        &[("use std::io;", "use std::io::Result;"), ("io::Result<", "Result<")],
        &[("pub fn internal() {}", "fn internal() {}"), ("pub fn for_tests", "fn for_tests")],
        &[("pub const fn new", "#[doc(hidden)] pub const fn new")],
        &[("inner", "moved")],
        &[("Plain", "Renamed"), ("/* items */", "pub type Plain = Renamed;")],
        &[("Closed", "Bounded"), ("/* items */", "pub use self::Bounded as Closed;")],
    ];

    for replacements in changes {
        assert_eq!(breaks(replacements), [""; 0], "{replacements:?}");
    }
}
