//! Prints types and signatures in one form, whatever a module imports and calls its parameters.

use std::collections::{BTreeMap, BTreeSet};

use quote::{ToTokens, quote};
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{
    FnArg, GenericParam, Generics, Path, ReceiverKind, Signature, Token, TypeParamBound,
    WherePredicate, parse_quote,
};

use crate::workspace::{ModuleId, Target, Workspace, declaration};

/// Removes the spaces between tokens, and the commas that rustfmt adds.
const SPACING: [(&str, &str); 14] = [
    (" :: ", "::"),
    (" <", "<"),
    ("< ", "<"),
    (" >", ">"),
    (" ,", ","),
    (" ;", ";"),
    (" : ", ": "),
    ("& ", "&"),
    ("? ", "?"),
    (",>", ">"),
    (",)", ")"),
    ("Fn (", "Fn("),
    ("FnMut (", "FnMut("),
    ("FnOnce (", "FnOnce("),
];

/// The code of one module.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) workspace: &'a Workspace,
    pub(crate) module: ModuleId,
    /// The name to print for each public target.
    pub(crate) names: &'a BTreeMap<Target, String>,
}

/// Replaces each path with a name, and notes the items that it met.
struct Renamer<'a> {
    scope: Scope<'a>,
    items: Vec<Target>,
}

impl VisitMut for Renamer<'_> {
    fn visit_path_mut(&mut self, path: &mut Path) {
        visit_mut::visit_path_mut(self, path);

        let target = self.scope.resolve(path);
        let name = match &target {
            Target::Item(index) => {
                self.items.push(target.clone());
                let (defined, _) = declaration(&self.scope.workspace.items[*index].1).unwrap();
                self.scope.names.get(&target).cloned().unwrap_or_else(|| defined.to_string())
            }
            Target::Foreign(segments) => foreign_name(segments),
            Target::Module(_) => return,
        };

        let arguments = path.segments.pop().unwrap().arguments;
        *path = syn::parse_str(&name).unwrap();
        path.segments.last_mut().unwrap().arguments = arguments;
    }
}

/// Drops the modules, which have several spellings, unless they tell two common types apart.
pub(crate) fn foreign_name(segments: &[String]) -> String {
    let is_kept = |index: &usize| match &segments[*index..] {
        [module, name] if name == "Error" || name == "Result" => module == "io" || module == "fmt",
        rest => rest.len() == 1,
    };
    let associated = segments.iter().position(|name| name.starts_with(char::is_uppercase));
    let first = (0..segments.len()).find(is_kept).into_iter().chain(associated).min();
    segments[first.unwrap()..].join("::")
}

fn print(tokens: &impl ToTokens) -> String {
    let text = tokens.to_token_stream().to_string();
    SPACING.iter().fold(text, |text, (from, to)| text.replace(from, to))
}

pub(crate) fn join(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().collect::<Vec<_>>().join(", ")
}

/// Prints the parameters with their defaults, and without the bounds that restrict them.
pub(crate) fn parameters(generics: &Generics) -> String {
    let parameters = generics.params.iter().map(|parameter| match parameter {
        GenericParam::Type(parameter) => {
            let name = &parameter.ident;
            let default = parameter.default.as_ref().map(|(_, default)| quote!(= #default));
            let relaxed = parameter.bounds.iter().find(|bound| print(bound) == "?Sized");
            let relaxed = relaxed.map(|bound| quote!(: #bound));
            print(&quote!(#name #relaxed #default))
        }
        GenericParam::Lifetime(parameter) => print(&parameter.lifetime),
        GenericParam::Const(parameter) => print(parameter),
    });
    if generics.params.is_empty() { String::new() } else { format!("<{}>", join(parameters)) }
}

impl Scope<'_> {
    pub(crate) fn resolve(self, path: &Path) -> Target {
        self.workspace.resolve_type(self.module, path)
    }

    /// Prints a type, and returns the items of the workspace that it mentions, innermost first.
    pub(crate) fn type_with_items(self, mut syntax: syn::Type) -> (String, Vec<Target>) {
        let mut renamer = Renamer { scope: self, items: Vec::new() };
        renamer.visit_type_mut(&mut syntax);
        (print(&syntax), renamer.items)
    }

    pub(crate) fn type_name(self, syntax: &syn::Type) -> String {
        self.type_with_items(syntax.clone()).0
    }

    pub(crate) fn bound_names(self, bounds: &Punctuated<TypeParamBound, Token![+]>) -> Vec<String> {
        let name = |mut bound| {
            Renamer { scope: self, items: Vec::new() }.visit_type_param_bound_mut(&mut bound);
            print(&bound)
        };
        bounds.iter().cloned().map(name).filter(|name| name != "?Sized").collect()
    }

    /// Returns each bound on a type by itself, wherever it was written.
    pub(crate) fn bounds(self, generics: &Generics) -> BTreeSet<String> {
        let inline = generics.type_params().map(|one| (one.ident.to_string(), &one.bounds));
        let predicates = generics.where_clause.iter().flat_map(|clause| &clause.predicates);
        let separate = predicates.filter_map(|predicate| match predicate {
            WherePredicate::Type(one) => Some((self.type_name(&one.bounded_ty), &one.bounds)),
            _ => None,
        });

        let mut all = BTreeSet::new();
        for (subject, bounds) in inline.chain(separate) {
            all.extend(self.bound_names(bounds).iter().map(|bound| format!("{subject}: {bound}")));
        }
        all
    }

    /// Prints what follows a function's name, without its bounds.
    pub(crate) fn signature(self, signature: &Signature) -> String {
        let inputs = join(signature.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => {
                let of_self = match &receiver.kind {
                    ReceiverKind::Value => parse_quote!(Self),
                    ReceiverKind::Reference(_, life, mutable) => parse_quote!(&#life #mutable Self),
                    ReceiverKind::Typed(_, given) => (**given).clone(),
                    _ => panic!("a new kind of receiver: {}", print(receiver)),
                };
                self.type_name(&of_self).replace("Self", "self")
            }
            FnArg::Typed(argument) => self.type_name(&argument.ty),
        }));
        let output = match &signature.output {
            syn::ReturnType::Default => String::new(),
            syn::ReturnType::Type(_, output) => format!(" -> {}", self.type_name(output)),
        };
        let asyncness = if signature.asyncness.is_some() { " async" } else { "" };
        format!("{}({inputs}){asyncness}{output}", parameters(&signature.generics))
    }
}
