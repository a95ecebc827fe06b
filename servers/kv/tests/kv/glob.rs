//! The patterns of `KEYS` and `SCAN`.

use resp_server::glob::matches;

#[test]
fn patterns_match_as_in_redis() {
    for (pattern, matching, others) in [
        ("h?llo", &["hello", "hallo"][..], &["hllo", "hello!"][..]),
        ("h*llo", &["hllo", "heeello", "hllollo"], &["hllox", "ahllo"]),
        ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
        ("h[^e]llo", &["hallo"], &["hello", "hllo"]),
        ("[c-a][\\]]", &["a]", "b]"], &["d]", "a\\"]),
        ("a\\*\\", &["a*\\"], &["ab\\"]),
        ("*a*b**", &["ab", "xaxbx"], &["ba", ""]),
        ("[ab", &["a"], &["[ab"]),
        ("", &[""], &["a"]),
    ] {
        for name in matching.iter().chain(others) {
            let matched = matches(pattern.as_bytes(), name.as_bytes());
            assert_eq!(matched, matching.contains(name), "{pattern:?} on {name:?}");
        }
    }
}

#[test]
fn many_stars_do_not_take_exponential_time() {
    assert!(!matches(&[&b"a*".repeat(100)[..], b"b"].concat(), &[b'a'; 1000]));
}
