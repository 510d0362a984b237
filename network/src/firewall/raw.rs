//! Raw rules: a single nft statement that a user has written. It may use everything that nft can match, and decide
//! about packets within its network's chain. [`pvc_model::network::check_acl::raw_problem`] has checked the text, and
//! nft checks the rest.

use pvc_model::Name;

use super::table::NftRule;

const VERDICTS: [&str; 4] = ["accept", "drop", "return", "continue"];

/// The rule of a checked text. It gets a counter only if it is clear which part of the text is the verdict.
pub fn rule(text: &str, counter: String, name: &Name) -> NftRule {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let verdict = words.iter().position(|word| *word == "reject").or_else(|| {
        let last = words.len().checked_sub(1)?;
        VERDICTS.contains(&words[last]).then_some(last)
    });
    let said = format!("comment \"{name}\"");
    let (matches, counter, action) = match verdict {
        Some(at) if !words.contains(&"counter") => {
            (words[..at].join(" "), Some(counter), format!("{} {said}", words[at..].join(" ")))
        }
        _ => (words.join(" "), None, said),
    };
    NftRule { counter, name: Some(name.clone()), ..NftRule::new(matches, action) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_counter_stands_before_the_verdict() {
        let rule = |text| super::rule(text, "in-1-x".to_owned(), &"x".parse().unwrap());
        let counted = rule("tcp dport 22  accept");
        assert_eq!(
            (counted.matches.as_str(), counted.action.as_str()),
            ("tcp dport 22", "accept comment \"x\"")
        );
        assert_eq!(rule("ip saddr 10.0.0.1 reject with tcp reset").matches, "ip saddr 10.0.0.1");
        for uncounted in ["counter drop", "tcp dport 22 log", "tcp dport 22 accept log"] {
            assert_eq!(rule(uncounted).counter, None, "{uncounted}");
        }
    }
}
