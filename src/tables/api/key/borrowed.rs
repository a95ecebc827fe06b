//! Keys with borrowed elements, which are encoded as the keys that they stand for.

use serde::Serialize;

use super::{AsKey, Key, Prefix};

/// A tuple whose elements may be borrowed, in the place of a key or a prefix:
/// `view.get(HISTORY, &Borrowed(("ada", 7)))`.
///
/// A plain tuple cannot serve for that, because Rust could then no longer infer `("ada".into(), 7)`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Borrowed<T>(pub T);

/// What stands for the element `K` of a tuple: `K` itself, `&K`, or `&str` for `String`.
#[doc(hidden)]
pub trait Element<K>: Serialize {}

impl<K: Key> Element<K> for K {}
impl<K: Key> Element<K> for &K {}
impl Element<String> for &str {}

/// What stands for the key `K` in a bound: `&K`, `&str` for `String`, or a tuple of [`Element`]s.
pub trait Borrows<K>: Serialize {}

impl<K: Key> Borrows<K> for &K {}
impl Borrows<String> for &str {}

macro_rules! tuples {
    ($(($($owned:ident $borrowed:ident),+))*) => {$(
        impl<$($owned, $borrowed: Element<$owned>),+> Borrows<($($owned,)+)> for ($($borrowed,)+) {}
        impl<$($owned, $borrowed: Element<$owned>),+> AsKey<($($owned,)+)> for Borrowed<($($borrowed,)+)> {}
    )*};
}

tuples!((A P, B Q) (A P, B Q, C R) (A P, B Q, C R, D S));

impl<A, B, C, P: Element<A>, Q: Element<B>> Prefix<(A, B, C)> for Borrowed<(P, Q)> {}
impl<A, B, C, D, P: Element<A>, Q: Element<B>> Prefix<(A, B, C, D)> for Borrowed<(P, Q)> {}
impl<A, B, C, D, P: Element<A>, Q: Element<B>, R: Element<C>> Prefix<(A, B, C, D)>
    for Borrowed<(P, Q, R)>
{
}

/// The start of the key `K`, which ends within a string. It must serialize as a string does at its end.
pub trait TextPrefix<K>: Serialize {}

impl TextPrefix<String> for str {}
impl TextPrefix<String> for String {}
impl<B> TextPrefix<(String, B)> for str {}
impl<B, C> TextPrefix<(String, B, C)> for str {}
impl<B, C, D> TextPrefix<(String, B, C, D)> for str {}
impl<A, P: Element<A>> TextPrefix<(A, String)> for (P, &str) {}
impl<A, C, P: Element<A>> TextPrefix<(A, String, C)> for (P, &str) {}
impl<A, C, D, P: Element<A>> TextPrefix<(A, String, C, D)> for (P, &str) {}
