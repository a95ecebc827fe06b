//! Redis's key patterns, on bytes: `*`, `?`, `[abc]`, `[^abc]`, `[a-c]` and `\` as the escape.

/// Returns whether the whole name matches. Takes at most pattern length times name length steps.
pub fn matches(mut pattern: &[u8], mut name: &[u8]) -> bool {
    // The pattern after the latest star, and the part of the name that the star has not taken.
    let mut star = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            star = Some((rest, name));
            continue;
        }

        let [byte, after @ ..] = name else { return pattern.is_empty() };
        if let Some(rest) = match_byte(pattern, *byte) {
            pattern = rest;
            name = after;
        } else if let Some((rest, [_, untaken @ ..])) = star {
            pattern = rest;
            name = untaken;
            star = Some((rest, untaken));
        } else {
            return false;
        }
    }
}

/// Returns the rest of the pattern if its first element matches the byte.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => match_class(class, byte, false),
        [b'[', class @ ..] => match_class(class, byte, true),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

fn match_class(mut class: &[u8], byte: u8, wanted: bool) -> Option<&[u8]> {
    let mut is_member = false;
    loop {
        let (low, high, rest) = match class {
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [b']', rest @ ..] | rest @ [] => return (is_member == wanted).then_some(rest),
            [low, b'-', high, rest @ ..] => (low, high, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (low.min(high)..=low.max(high)).contains(&&byte);
        class = rest;
    }
}
