//! The modules and items of the crates, and what each path refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use proc_macro2::TokenStream;
use quote::ToTokens as _;
use syn::{
    Attribute, Ident, Item, ItemImpl, ItemMacro, ItemMod, ItemType, Type, UseTree, Visibility,
};

use crate::attributes::is_for_tests;
use crate::macros::expand;

/// An index into [`Workspace::modules`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ModuleId(usize);

/// What a path refers to.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Target {
    Module(ModuleId),
    /// An index into [`Workspace::items`].
    Item(usize),
    /// The path of something that these crates do not define.
    Foreign(Vec<String>),
}

enum Meaning {
    Definition(Target),
    Import(Vec<String>),
}

/// A name that a module defines or imports. That of a glob import is `*`.
struct Name {
    text: String,
    is_public: bool,
    meaning: Meaning,
}

struct Module {
    parent: Option<ModuleId>,
    names: Vec<Name>,
}

#[derive(Default)]
pub(crate) struct Workspace {
    pub(crate) items: Vec<(ModuleId, Item)>,
    pub(crate) impls: Vec<(ModuleId, ItemImpl)>,
    crates: Vec<(String, ModuleId)>,
    modules: Vec<Module>,
    /// The definitions that are not `pub`.
    private: BTreeSet<Target>,
    /// The macros that the crate in progress defines, and the calls that are not yet expanded.
    macros: Vec<(ModuleId, Ident, TokenStream)>,
    calls: Vec<(ModuleId, ItemMacro)>,
}

/// The imports that are being resolved, by module and index, which ends cycles.
type Imports = Vec<(ModuleId, usize)>;

impl Workspace {
    /// Adds the crate whose root is `source`. Its other modules are in `dir`.
    pub(crate) fn add_crate(&mut self, name: &str, source: &str, dir: &Path) {
        let root = self.add_module(None);
        self.crates.push((name.into(), root));
        self.add_items(root, syn::parse_file(source).unwrap().items, dir);

        while let Some((module, ItemMacro { mac: call, .. })) = self.calls.pop() {
            let name = &call.path.segments.last().unwrap().ident;
            let namesakes = self.macros.iter().filter(|(_, defined, _)| defined == name);
            // Other crates' macros, such as `thread_local`, declare nothing public here.
            let Some((.., rules)) = namesakes.max_by_key(|(home, ..)| *home == module) else {
                continue;
            };

            let file = expand(rules, &call.tokens).and_then(|code| syn::parse2(code).ok());
            let file: syn::File = file.unwrap_or_else(|| panic!("cannot expand `{name}!`"));
            self.add_items(module, file.items, dir);
        }
        self.macros.clear();
    }

    fn add_module(&mut self, parent: Option<ModuleId>) -> ModuleId {
        self.modules.push(Module { parent, names: Vec::new() });
        ModuleId(self.modules.len() - 1)
    }

    fn add_name(&mut self, module: ModuleId, text: String, vis: &Visibility, meaning: Meaning) {
        let is_public = matches!(vis, Visibility::Public(_));
        if let Meaning::Definition(target) = &meaning
            && !is_public
        {
            self.private.insert(target.clone());
        }
        self.modules[module.0].names.push(Name { text, is_public, meaning });
    }

    fn add_items(&mut self, module: ModuleId, items: Vec<Item>, dir: &Path) {
        for item in items.into_iter().filter(|item| !is_for_tests(attributes(item))) {
            match item {
                Item::Mod(child) => self.add_child(module, child, dir),
                Item::Use(import) => {
                    self.add_imports(module, &import.vis, Vec::new(), &import.tree);
                }
                Item::Impl(block) => self.impls.push((module, block)),
                Item::Macro(ItemMacro { ident: Some(name), mac, .. }) => {
                    self.macros.push((module, name, mac.tokens));
                }
                Item::Macro(call) => self.calls.push((module, call)),
                item => self.add_definition(module, item),
            }
        }
    }

    fn add_child(&mut self, parent: ModuleId, child: ItemMod, dir: &Path) {
        let name = child.ident.to_string();
        let dir = dir.join(&name);
        let items = child.content.map_or_else(|| read_module(&dir), |(_, items)| items);

        let module = self.add_module(Some(parent));
        self.add_name(parent, name, &child.vis, Meaning::Definition(Target::Module(module)));
        self.add_items(module, items, &dir);
    }

    fn add_definition(&mut self, module: ModuleId, item: Item) {
        let Some((name, vis)) = declaration(&item) else { return };
        if let Item::Type(alias) = &item
            && let Some(path) = renamed_type(alias)
        {
            return self.add_name(module, name.to_string(), vis, Meaning::Import(path));
        }

        let meaning = Meaning::Definition(Target::Item(self.items.len()));
        self.add_name(module, name.to_string(), vis, meaning);
        self.items.push((module, item));
    }

    fn add_imports(
        &mut self,
        module: ModuleId,
        vis: &Visibility,
        mut path: Vec<String>,
        tree: &UseTree,
    ) {
        let (last, alias) = match tree {
            UseTree::Path(step) => {
                path.push(step.ident.to_string());
                return self.add_imports(module, vis, path, &step.tree);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_imports(module, vis, path.clone(), tree);
                }
                return;
            }
            UseTree::Glob(_) => {
                return self.add_name(module, "*".into(), vis, Meaning::Import(path));
            }
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
        };

        if last != "self" {
            path.push(last.to_string());
        }
        let name = alias.unwrap_or_else(|| path.last().unwrap().clone());
        self.add_name(module, name, vis, Meaning::Import(path));
    }

    /// Returns the type or trait that `path` refers to in `module`.
    pub(crate) fn resolve_type(&self, module: ModuleId, path: &syn::Path) -> Target {
        let path = segments(path);
        let targets = self.resolve(module, &path, &mut Imports::new());
        let found = targets.into_iter().find(|target| !matches!(target, Target::Module(_)));
        found.unwrap_or(Target::Foreign(path))
    }

    /// Returns all that `path` refers to, such as a module and a function of one name.
    fn resolve(&self, module: ModuleId, path: &[String], imports: &mut Imports) -> Vec<Target> {
        let (last, before) = path.split_last().unwrap();
        if before.is_empty() {
            let mut targets = self.look_up(module, last, imports);
            // A function does not hide a crate of its name.
            let root = self.crates.iter().find(|(name, _)| name == last);
            targets.extend(root.map(|(_, root)| Target::Module(*root)));
            return if targets.is_empty() { vec![Target::Foreign(path.to_vec())] } else { targets };
        }

        let within = |outer| match outer {
            Target::Module(outer) => Some(self.look_up(outer, last, &mut imports.clone())),
            Target::Foreign(outer) => {
                Some(vec![Target::Foreign([outer, vec![last.clone()]].concat())])
            }
            Target::Item(_) => None,
        };
        let outer = self.resolve(module, before, &mut imports.clone());
        outer.into_iter().find_map(within).unwrap_or_else(|| vec![Target::Foreign(path.to_vec())])
    }

    fn look_up(&self, module: ModuleId, text: &str, imports: &mut Imports) -> Vec<Target> {
        let Module { parent, names } = &self.modules[module.0];
        match (text, parent) {
            ("self", _) | ("crate", None) => return vec![Target::Module(module)],
            ("super", Some(parent)) => return vec![Target::Module(*parent)],
            ("crate", Some(parent)) => return self.look_up(*parent, text, imports),
            _ => {}
        }

        let mut targets = Vec::new();
        for index in (0..names.len()).filter(|index| names[*index].text == text) {
            targets.extend(self.targets(module, index, imports));
        }

        for index in (0..names.len()).filter(|index| names[*index].text == "*") {
            if targets.is_empty()
                && let Some(Target::Module(source)) = self.targets(module, index, imports).first()
            {
                imports.push((module, index));
                targets = self.look_up(*source, text, imports);
                imports.pop();
            }
        }
        targets
    }

    /// Returns what one of a module's names refers to.
    fn targets(&self, module: ModuleId, index: usize, imports: &mut Imports) -> Vec<Target> {
        match &self.modules[module.0].names[index].meaning {
            Meaning::Definition(target) => vec![target.clone()],
            Meaning::Import(_) if imports.contains(&(module, index)) => Vec::new(),
            Meaning::Import(path) => {
                imports.push((module, index));
                let targets = self.resolve(module, path, imports);
                imports.pop();
                targets
            }
        }
    }

    fn exports(&self, module: ModuleId) -> Vec<(String, Target)> {
        let names = &self.modules[module.0].names;
        let mut exports = Vec::new();
        for (index, name) in names.iter().enumerate().filter(|(_, name)| name.is_public) {
            for target in self.targets(module, index, &mut Imports::new()) {
                match target {
                    Target::Module(source) if name.text == "*" => {
                        let is_visible = |text: &String| names.iter().all(|own| own.text != *text);
                        let inherited = self.exports(source).into_iter();
                        exports.extend(inherited.filter(|(text, _)| is_visible(text)));
                    }
                    target if self.private.contains(&target) => {}
                    target => exports.push((name.text.clone(), target)),
                }
            }
        }
        exports
    }

    /// Returns the paths by which other crates name each target, ordered by crate and then by length.
    /// A crate that another re-exports is not entered again.
    pub(crate) fn public_paths(&self) -> BTreeMap<Target, Vec<String>> {
        let mut paths = BTreeMap::<_, Vec<_>>::new();
        for (name, root) in &self.crates {
            let mut found = vec![(name.clone(), Target::Module(*root))];
            self.collect_paths(name, &[*root], &mut found);

            found.sort_by_key(|(path, _)| (path.matches("::").count(), path.clone()));
            found.dedup();
            for (path, target) in found {
                paths.entry(target).or_default().push(path);
            }
        }
        paths
    }

    fn collect_paths(&self, prefix: &str, nesting: &[ModuleId], found: &mut Vec<(String, Target)>) {
        for (name, target) in self.exports(*nesting.last().unwrap()) {
            let path = format!("{prefix}::{name}");
            if let Target::Module(module) = target
                && self.modules[module.0].parent.is_some()
                && !nesting.contains(&module)
            {
                self.collect_paths(&path, &[nesting, &[module]].concat(), found);
            }
            found.push((path, target));
        }
    }
}

/// Reads the module whose children are in `dir`.
fn read_module(dir: &Path) -> Vec<Item> {
    let source = fs::read_to_string(dir.with_extension("rs"))
        .or_else(|_| fs::read_to_string(dir.join("mod.rs")))
        .unwrap_or_else(|error| panic!("cannot read the module {}: {error}", dir.display()));
    let file = syn::parse_file(&source)
        .unwrap_or_else(|error| panic!("cannot parse the module {}: {error}", dir.display()));
    if is_for_tests(&file.attrs) { Vec::new() } else { file.items }
}

fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// Returns the path of the type for which `alias` is only another name.
fn renamed_type(alias: &ItemType) -> Option<Vec<String>> {
    let Type::Path(target) = &*alias.ty else { return None };
    let arguments = target.path.segments.last()?.arguments.to_token_stream().to_string();
    let parameters = alias.generics.split_for_impl().1.to_token_stream().to_string();
    (target.qself.is_none() && arguments == parameters).then(|| segments(&target.path))
}

pub(crate) fn declaration(item: &Item) -> Option<(&Ident, &Visibility)> {
    Some(match item {
        Item::Const(item) => (&item.ident, &item.vis),
        Item::Enum(item) => (&item.ident, &item.vis),
        Item::Fn(item) => (&item.sig.ident, &item.vis),
        Item::Static(item) => (&item.ident, &item.vis),
        Item::Struct(item) => (&item.ident, &item.vis),
        Item::Trait(item) => (&item.ident, &item.vis),
        Item::Type(item) => (&item.ident, &item.vis),
        _ => return None,
    })
}

pub(crate) fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}
