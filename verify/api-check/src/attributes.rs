//! The attributes that affect an API.

use syn::punctuated::Punctuated;
use syn::{Attribute, Meta, Token, parse_quote};

/// Returns the arguments of `meta` if it has this name.
fn arguments(meta: &Meta, name: &str) -> Vec<Meta> {
    match meta {
        Meta::List(list) if list.path.is_ident(name) => {
            let arguments = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated);
            arguments.into_iter().flatten().collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the arguments of all attributes with this name, including those inside `cfg_attr`.
fn all_arguments(attributes: &[Attribute], name: &str) -> Vec<Meta> {
    let mut found = Vec::new();
    for Attribute { meta, .. } in attributes {
        found.extend(arguments(meta, name));
        found.extend(arguments(meta, "cfg_attr").iter().flat_map(|meta| arguments(meta, name)));
    }
    found
}

pub(crate) fn has(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name))
}

/// Returns whether an item exists only for the project's own tests and fuzz targets.
pub(crate) fn is_for_tests(attributes: &[Attribute]) -> bool {
    all_arguments(attributes, "cfg").iter().any(needs_tests)
}

fn needs_tests(condition: &Meta) -> bool {
    let alternatives = arguments(condition, "any");
    condition.path().is_ident("test")
        || condition.path().is_ident("doctest")
        || *condition == parse_quote!(feature = "fuzzing")
        || arguments(condition, "all").iter().any(needs_tests)
        || !alternatives.is_empty() && alternatives.iter().all(needs_tests)
}

/// Returns whether an item is public only for the project's own crates.
pub(crate) fn is_internal(attributes: &[Attribute]) -> bool {
    all_arguments(attributes, "doc").iter().any(|meta| meta.path().is_ident("hidden"))
}

/// Returns the names of the traits that are derived.
pub(crate) fn derived(attributes: &[Attribute]) -> Vec<String> {
    let name = |meta: &Meta| meta.path().segments.last().unwrap().ident.to_string();
    let mut traits: Vec<_> = all_arguments(attributes, "derive").iter().map(name).collect();
    if traits.iter().any(|name| name == "Error") {
        traits.push("Display".into());
    }
    traits
}
