//! States what programs may rely on in each public item, one fact per line.
//!
//! # Invariants
//!
//! - A compatible addition adds facts, and changes none. So only an exhaustive type has a fact that
//!   names all its fields or variants.
//! - What follows [`WHERE`] is demanded of the program. A later release may demand less.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    Attribute, Fields, Generics, ImplItem, Item, ItemEnum, ItemImpl, ItemStruct, ItemTrait,
    Signature, TraitItem, Type, TypeParamBound, Visibility, parse_quote,
};

use crate::attributes::{derived, has, is_for_tests, is_internal};
use crate::signatures::{Scope, foreign_name, join, parameters};
use crate::workspace::{Target, Workspace, attributes};

pub(crate) const WHERE: &str = " where ";
pub(crate) const AND: &str = "; ";

/// Whether to include the items that are public only for the project's own crates.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Internals {
    Include,
    Omit,
}

impl Internals {
    fn admits(self, attributes: &[Attribute]) -> bool {
        !is_for_tests(attributes) && (self == Self::Include || !is_internal(attributes))
    }
}

/// Returns the facts of each target that has a name.
pub(crate) fn collect(
    workspace: &Workspace,
    names: &BTreeMap<Target, String>,
    internals: Internals,
) -> BTreeMap<Target, BTreeSet<String>> {
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for target in names.keys() {
        let facts = match target {
            Target::Module(_) => Vec::new(),
            Target::Foreign(path) => vec![format!("is {}", foreign_name(path))],
            Target::Item(index) => {
                let (module, item) = &workspace.items[*index];
                if !internals.admits(attributes(item)) {
                    continue;
                }
                of_item(Scope { workspace, module: *module, names }, item, internals)
            }
        };
        all.insert(target.clone(), facts.into_iter().collect());
    }

    for (module, block) in
        workspace.impls.iter().filter(|(_, block)| internals.admits(&block.attrs))
    {
        let scope = Scope { workspace, module: *module, names };
        if let Some((owner, facts)) = of_impl(scope, block, internals)
            && let Some(known) = all.get_mut(&owner)
        {
            known.extend(facts);
        }
    }
    all
}

fn demanding(fact: String, demands: BTreeSet<String>) -> String {
    if demands.is_empty() { fact } else { [fact, Vec::from_iter(demands).join(AND)].join(WHERE) }
}

fn of_item(scope: Scope, item: &Item, internals: Internals) -> Vec<String> {
    match item {
        Item::Const(item) => vec![format!("const: {}", scope.type_name(&item.ty))],
        Item::Static(item) => vec![format!("static: {}", scope.type_name(&item.ty))],
        Item::Fn(item) => of_function(scope, &item.sig, "", BTreeSet::new()),
        Item::Type(item) => {
            vec![format!("alias{} = {}", parameters(&item.generics), scope.type_name(&item.ty))]
        }
        Item::Struct(item) => of_struct(scope, item),
        Item::Enum(item) => of_enum(scope, item),
        Item::Trait(item) => of_trait(scope, item, internals),
        _ => Vec::new(),
    }
}

/// The `receiver` and the `bounds` are those of a method's `impl` block.
fn of_function(
    scope: Scope,
    function: &Signature,
    receiver: &str,
    mut bounds: BTreeSet<String>,
) -> Vec<String> {
    let name = &function.ident;
    bounds.extend(scope.bounds(&function.generics));

    let fact = demanding(format!("fn {name}{}{receiver}", scope.signature(function)), bounds);
    function.constness.map(|_| format!("const fn {name}")).into_iter().chain([fact]).collect()
}

/// Returns the facts that structs and enums share.
fn of_type(
    scope: Scope,
    keyword: &str,
    attributes: &[Attribute],
    generics: &Generics,
) -> Vec<String> {
    let mut facts =
        vec![demanding(format!("{keyword}{}", parameters(generics)), scope.bounds(generics))];
    for name in derived(attributes) {
        let mut bounds = scope.bounds(generics);
        bounds.extend(generics.type_params().map(|one| format!("{}: {name}", one.ident)));
        facts.push(demanding(format!("impl {name}"), bounds));
    }
    facts
}

/// Returns each field as `name: Type`, in the order of the names.
fn field_list<'a>(
    scope: Scope,
    fields: &'a Fields,
    is_wanted: impl Fn(&'a Visibility) -> bool,
) -> BTreeSet<String> {
    let numbered = fields.iter().enumerate().filter(|(_, field)| is_wanted(&field.vis));
    let texts = numbered.map(|(index, field)| {
        let name = field.ident.as_ref().map_or(index.to_string(), ToString::to_string);
        format!("{name}: {}", scope.type_name(&field.ty))
    });
    texts.collect()
}

fn of_struct(scope: Scope, item: &ItemStruct) -> Vec<String> {
    let mut facts = of_type(scope, "struct", &item.attrs, &item.generics);
    let fields = field_list(scope, &item.fields, |vis| matches!(vis, Visibility::Public(_)));
    if fields.len() == item.fields.len() && !has(&item.attrs, "non_exhaustive") {
        let names = fields.iter().map(|field| field.split_once(':').unwrap().0.to_owned());
        facts.push(format!("exhaustive {{{}}}", join(names)));
    }

    facts.extend(fields.iter().map(|field| format!("field {field}")));
    facts
}

fn of_enum(scope: Scope, item: &ItemEnum) -> Vec<String> {
    let mut facts = of_type(scope, "enum", &item.attrs, &item.generics);
    let mut names = BTreeSet::new();
    for variant in item.variants.iter().filter(|variant| !is_for_tests(&variant.attrs)) {
        let name = &variant.ident;
        let fields = field_list(scope, &variant.fields, |_| true);
        names.insert(name.to_string());

        facts.push(format!("variant {name}"));
        facts.extend(fields.iter().map(|field| format!("field {name}.{field}")));
        if !has(&variant.attrs, "non_exhaustive") {
            let names = fields.iter().map(|field| field.split_once(':').unwrap().0.to_owned());
            facts.push(format!("exhaustive {name} {{{}}}", join(names)));
        }

        for field in variant.fields.iter().filter(|field| has(&field.attrs, "from")) {
            facts.push(format!("impl From<{}>", scope.type_name(&field.ty)));
        }
    }

    if !has(&item.attrs, "non_exhaustive") {
        facts.push(format!("exhaustive {{{}}}", join(names)));
    }
    facts
}

fn of_trait(scope: Scope, item: &ItemTrait, internals: Internals) -> Vec<String> {
    let supertraits = scope.bound_names(&item.supertraits);
    let header = format!("trait{}", parameters(&item.generics));
    let mut facts = vec![demanding(header, scope.bounds(&item.generics))];
    facts.extend(supertraits.iter().map(|name| format!("extends {name}")));

    // Programs both use and implement a member, so its bounds may not change in either direction.
    let mut required = BTreeSet::from_iter(supertraits);
    for member in &item.items {
        let (attributes, name, rest, has_default) = match member {
            TraitItem::Fn(member) => {
                let bounds = join(scope.bounds(&member.sig.generics));
                let rest = format!("{} [{bounds}]", scope.signature(&member.sig));
                (&member.attrs, format!("fn {}", member.sig.ident), rest, member.default.is_some())
            }
            TraitItem::Const(member) => {
                let rest = format!(": {}", scope.type_name(&member.ty));
                (&member.attrs, format!("const {}", member.ident), rest, member.default.is_some())
            }
            TraitItem::Type(member) => {
                let bounds = join(BTreeSet::from_iter(scope.bound_names(&member.bounds)));
                let rest = format!("{} [{bounds}]", parameters(&member.generics));
                (&member.attrs, format!("type {}", member.ident), rest, member.default.is_some())
            }
            _ => continue,
        };

        if internals.admits(attributes) {
            facts.push(format!("{name}{}", rest.trim_end_matches(" []")));
        }
        if !has_default {
            required.insert(name);
        }
    }

    if !is_sealed(scope, item) {
        facts.push(demanding("implementable".into(), required));
    }
    facts
}

/// Returns whether the trait extends one that other crates cannot name.
fn is_sealed(scope: Scope, item: &ItemTrait) -> bool {
    item.supertraits.iter().any(|bound| {
        let TypeParamBound::Trait(bound) = bound else { return false };
        let target = scope.resolve(&bound.path);
        let Target::Item(index) = target else { return false };
        let (module, Item::Trait(supertrait)) = &scope.workspace.items[index] else { return false };
        !scope.names.contains_key(&target)
            || is_sealed(Scope { module: *module, ..scope }, supertrait)
    })
}

/// Returns the item under which an `impl` block is listed, and its facts.
fn of_impl(scope: Scope, block: &ItemImpl, internals: Internals) -> Option<(Target, Vec<String>)> {
    let (self_name, self_items) = scope.type_with_items((*block.self_ty).clone());
    let (trait_name, trait_items) = match &block.trait_ {
        Some((path, _)) => scope.type_with_items(parse_quote!(#path)),
        None => Default::default(),
    };
    let items = [trait_items, self_items].concat();
    if trait_name == "Drop" || !items.iter().all(|item| scope.names.contains_key(item)) {
        return None;
    }

    let owner = items.last()?.clone();
    let is_plain = is_any_instance(scope, block, &owner);
    let receiver = if is_plain { String::new() } else { format!(" for {self_name}") };
    let header = format!("impl {}{receiver}", trait_name.trim_end_matches("<'de>"));
    let bounds = scope.bounds(&block.generics);

    let mut facts = Vec::new();
    for member in &block.items {
        let is_listed =
            |vis, attributes| matches!(vis, &Visibility::Public(_)) && internals.admits(attributes);
        match member {
            ImplItem::Fn(member) if is_listed(&member.vis, &member.attrs) => {
                facts.extend(of_function(scope, &member.sig, &receiver, bounds.clone()));
            }
            ImplItem::Const(member) if is_listed(&member.vis, &member.attrs) => {
                facts.push(format!("const {}: {}", member.ident, scope.type_name(&member.ty)));
            }
            ImplItem::Type(member) => {
                facts.push(format!("{header}: {} = {}", member.ident, scope.type_name(&member.ty)));
            }
            _ => {}
        }
    }

    facts.extend(block.trait_.as_ref().map(|_| demanding(header, bounds)));
    Some((owner, facts))
}

/// Returns whether the block is for `owner` with any arguments, as a derived one is.
fn is_any_instance(scope: Scope, block: &ItemImpl, owner: &Target) -> bool {
    let Type::Path(syntax) = &*block.self_ty else { return false };
    let name = scope.type_name(&block.self_ty);
    let mut arguments = name.split(['<', '>', ',', ' ']).skip(1).filter(|word| !word.is_empty());
    let is_parameter = |word: &str| {
        word.starts_with('\'') || block.generics.type_params().any(|one| one.ident == word)
    };
    scope.resolve(&syntax.path) == *owner && arguments.all(is_parameter)
}
