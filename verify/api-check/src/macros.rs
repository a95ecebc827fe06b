//! Expands `macro_rules!`, with which some public types are declared.
//!
//! A repetition takes as much as it can, and hygiene is ignored. Neither affects declarations.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Group, Ident, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::ext::IdentExt as _;
use syn::parse::discouraged::Speculative as _;
use syn::parse::{Parse, ParseStream, Parser as _};

/// A part of a rule's matcher or of its body.
enum Part {
    Token(TokenTree),
    Group(Delimiter, Vec<Part>),
    /// In a body, the `fragment` is empty.
    Variable {
        name: String,
        fragment: String,
    },
    Repetition {
        parts: Vec<Part>,
        separator: Vec<TokenTree>,
        is_optional: bool,
    },
}

#[derive(Clone)]
enum Binding {
    One(TokenStream),
    Repeated(Vec<Binding>),
}

type Bindings = BTreeMap<String, Binding>;

/// Returns the expansion by the first of `rules` that matches `input`.
pub(crate) fn expand(rules: &TokenStream, input: &TokenStream) -> Option<TokenStream> {
    let groups = rules.clone().into_iter().filter_map(|token| match token {
        TokenTree::Group(group) => Some(group.stream()),
        _ => None,
    });

    groups.collect::<Vec<_>>().chunks(2).find_map(|rule| {
        let bindings = match_all(&parts(rule[0].clone(), true), input.clone()).ok()?;
        Some(transcribe(&parts(rule[1].clone(), false), &bindings))
    })
}

fn is_any_of(token: &TokenTree, characters: &str) -> bool {
    matches!(token, TokenTree::Punct(punct) if characters.contains(punct.as_char()))
}

fn parts(tokens: TokenStream, is_matcher: bool) -> Vec<Part> {
    let mut tokens = tokens.into_iter().peekable();
    let mut found = Vec::new();
    while let Some(token) = tokens.next() {
        let is_dollar = is_any_of(&token, "$");
        let token = if is_dollar { tokens.next().unwrap() } else { token };
        found.push(match token {
            TokenTree::Group(group) if is_dollar => {
                let separator =
                    std::iter::from_fn(|| tokens.next_if(|next| !is_any_of(next, "*+?")));
                let separator = separator.collect();
                let is_optional = is_any_of(&tokens.next().unwrap(), "?");
                Part::Repetition {
                    parts: parts(group.stream(), is_matcher),
                    separator,
                    is_optional,
                }
            }
            TokenTree::Ident(name) if is_dollar && name != "crate" => {
                let fragment = is_matcher.then(|| tokens.nth(1).unwrap().to_string());
                Part::Variable { name: name.to_string(), fragment: fragment.unwrap_or_default() }
            }
            TokenTree::Group(group) => {
                Part::Group(group.delimiter(), parts(group.stream(), is_matcher))
            }
            token => Part::Token(token),
        });
    }
    found
}

fn variables(parts: &[Part]) -> Vec<&String> {
    let mut names = Vec::new();
    for part in parts {
        match part {
            Part::Token(_) => {}
            Part::Variable { name, .. } => names.push(name),
            Part::Group(_, parts) | Part::Repetition { parts, .. } => {
                names.extend(variables(parts));
            }
        }
    }
    names
}

fn match_all(parts: &[Part], tokens: TokenStream) -> syn::Result<Bindings> {
    (|input: ParseStream| match_start(parts, input)).parse2(tokens)
}

fn match_start(parts: &[Part], input: ParseStream) -> syn::Result<Bindings> {
    let mut bindings = Bindings::new();
    for part in parts {
        match part {
            Part::Token(token) => match_token(token, input)?,
            Part::Group(delimiter, parts) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    bindings.extend(match_all(parts, group.stream())?);
                }
                _ => return Err(input.error("expected a group")),
            },
            Part::Variable { name, fragment } => {
                bindings.insert(name.clone(), Binding::One(match_fragment(fragment, input)?));
            }
            Part::Repetition { parts, separator, is_optional } => {
                let limit = if *is_optional { 1 } else { usize::MAX };
                let rounds = (0..limit).map_while(|round| {
                    match_round(if round == 0 { &[] } else { separator }, parts, input)
                });
                let rounds: Vec<_> = rounds.collect();
                for name in variables(parts) {
                    let values = rounds.iter().map(|round| round[name].clone());
                    bindings.insert(name.clone(), Binding::Repeated(values.collect()));
                }
            }
        }
    }
    Ok(bindings)
}

/// Matches one round of a repetition, or else consumes nothing.
fn match_round(separator: &[TokenTree], parts: &[Part], input: ParseStream) -> Option<Bindings> {
    let attempt = input.fork();
    separator.iter().try_for_each(|token| match_token(token, &attempt)).ok()?;
    let bindings = match_start(parts, &attempt).ok()?;

    (attempt.cursor() != input.cursor()).then(|| {
        input.advance_to(&attempt);
        bindings
    })
}

fn match_token(expected: &TokenTree, input: ParseStream) -> syn::Result<()> {
    if input.parse::<TokenTree>()?.to_string() == expected.to_string() {
        Ok(())
    } else {
        Err(input.error("unexpected token"))
    }
}

fn match_fragment(fragment: &str, input: ParseStream) -> syn::Result<TokenStream> {
    fn tokens<T: Parse + ToTokens>(input: ParseStream) -> syn::Result<TokenStream> {
        input.parse().map(T::into_token_stream)
    }

    match fragment {
        "block" => tokens::<syn::Block>(input),
        // The parentheses keep its precedence.
        "expr" => tokens::<syn::Expr>(input).map(|expression| quote!((#expression))),
        "ident" => Ident::parse_any(input).map(Ident::into_token_stream),
        "item" => tokens::<syn::Item>(input),
        "lifetime" => tokens::<syn::Lifetime>(input),
        "literal" => tokens::<syn::Lit>(input),
        "meta" => tokens::<syn::Meta>(input),
        "pat" => syn::Pat::parse_multi(input).map(syn::Pat::into_token_stream),
        "path" => tokens::<syn::Path>(input),
        "tt" => tokens::<TokenTree>(input),
        "ty" => tokens::<syn::Type>(input),
        "vis" => tokens::<syn::Visibility>(input),
        _ => panic!("add the fragment `{fragment}` to this function"),
    }
}

fn transcribe(parts: &[Part], bindings: &Bindings) -> TokenStream {
    let mut output = TokenStream::new();
    for part in parts {
        match part {
            Part::Token(token) => token.to_tokens(&mut output),
            Part::Group(delimiter, parts) => {
                Group::new(*delimiter, transcribe(parts, bindings)).to_tokens(&mut output);
            }
            Part::Variable { name, .. } => match bindings.get(name) {
                Some(Binding::One(tokens)) => tokens.to_tokens(&mut output),
                _ => panic!("`${name}` has no single value"),
            },
            Part::Repetition { parts, separator, .. } => {
                for (index, round) in rounds(parts, bindings).iter().enumerate() {
                    output.extend(separator.iter().filter(|_| index > 0).cloned());
                    output.extend(transcribe(parts, round));
                }
            }
        }
    }
    output
}

/// Returns the bindings for each round of a repetition of `parts`.
fn rounds(parts: &[Part], bindings: &Bindings) -> Vec<Bindings> {
    let names = variables(parts);
    let count = names.iter().find_map(|name| match &bindings[*name] {
        Binding::Repeated(values) => Some(values.len()),
        Binding::One(_) => None,
    });

    let round = |index: usize| {
        let values = names.iter().map(|&name| match &bindings[name] {
            Binding::Repeated(values) => (name.clone(), values[index].clone()),
            one @ Binding::One(_) => (name.clone(), one.clone()),
        });
        values.collect()
    };
    (0..count.unwrap_or(0)).map(round).collect()
}
