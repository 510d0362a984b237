//! Translates one rule in the language of nft into rules that a network may have. Those have no sets and no quotes.
//!
//! What must never happen here: the result matches other packets than the rule.

use ipnet::IpNet;
use pvc_model::network::acl::{Acl, AclRule, Action, Direction, Matches, PortRange, Protocol};
use pvc_model::network::check_acl::{DESCRIPTION_LENGTH_MAX, check_acl, raw_problem};

const TEXT_BYTES_MAX: usize = 8192;
/// For one rule with sets.
const RULES_MAX: usize = 64;
/// After these, a set holds plain values of the field that the next word names.
const HEADERS: [&str; 10] = ["ip", "ip6", "tcp", "udp", "sctp", "th", "icmp", "icmpv6", "ether", "meta"];
/// Fields that are bit masks. Without a set, one matching bit is enough.
const MASKS: [&str; 2] = ["flags", "status"];

#[derive(Clone, Debug, PartialEq)]
enum Token {
    Word(String),
    Quoted(String),
    Set(Vec<String>),
}

pub(super) struct Translation {
    pub rules: Vec<Matches>,
    pub comment: String,
    /// What it lacks, as the end of a sentence.
    pub loss: String,
}

pub(super) fn translate(text: &str) -> Result<Translation, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("it has more than {TEXT_BYTES_MAX} characters"));
    }
    let mut tokens = tokens(text).ok_or("a quote or a brace is not closed")?;
    let comment = take_argument(&mut tokens, "comment").unwrap_or_default();
    let comment = comment.chars().filter(|c| !c.is_control()).take(DESCRIPTION_LENGTH_MAX).collect();
    let is_logged = tokens.contains(&Token::Word("log".to_owned()));
    let has = |wanted: &[&str]| text.split(|c: char| !c.is_alphanumeric()).any(|word| wanted.contains(&word));
    let loss = if has(&["established", "related"]) && has(&["drop", "reject"]) {
        ", which does not stop replies here"
    } else {
        ""
    };
    let loss = loss.to_owned()
        + if is_logged && take_argument(&mut tokens, "prefix").is_some() {
            ", without the log's prefix"
        } else {
            ""
        };
    let rules = match typed(&tokens).filter(is_valid) {
        Some(rule) => vec![rule],
        None => expanded(&tokens)?
            .into_iter()
            .map(|raw| raw_problem(&raw).map_or(Ok(Matches::Raw(raw)), Err))
            .collect::<Result<_, _>>()?,
    };
    Ok(Translation { rules, comment, loss })
}

fn tokens(text: &str) -> Option<Vec<Token>> {
    let (mut rest, mut found) = (text.trim(), Vec::new());
    while !rest.is_empty() {
        let (token, after) = if let Some(inner) = rest.strip_prefix('"') {
            inner.split_once('"').map(|(text, after)| (Token::Quoted(text.to_owned()), after))?
        } else if let Some(inner) = rest.strip_prefix('{') {
            let (elements, after) = inner.split_once('}')?;
            let elements = elements.split(',').map(|element| element.trim().trim_matches('"').to_owned());
            (Token::Set(elements.filter(|element| !element.is_empty()).collect()), after)
        } else {
            let (word, after) = rest.split_at(
                rest.find(|c: char| c.is_whitespace() || c == '{' || c == '"').unwrap_or(rest.len()),
            );
            (Token::Word(word.to_owned()), after)
        };
        found.push(token);
        rest = after.trim_start();
    }
    Some(found)
}

/// Removes the keyword and the text after it.
fn take_argument(tokens: &mut Vec<Token>, keyword: &str) -> Option<String> {
    let at = tokens.iter().position(|token| matches!(token, Token::Word(word) if word == keyword))?;
    let (Token::Word(text) | Token::Quoted(text)) = tokens.get(at + 1)?.clone() else { return None };
    tokens.drain(at..at + 2);
    Some(text)
}

fn is_valid(matches: &Matches) -> bool {
    let name = "rule".parse().expect("it is a name");
    let rule = AclRule {
        name,
        direction: Direction::In,
        order: 0,
        description: String::new(),
        matches: matches.clone(),
    };
    check_acl("", &Acl { rules: vec![rule] }).is_ok()
}

/// None: it has more than addresses, destination ports and a verdict.
fn typed(mut tokens: &[Token]) -> Option<Matches> {
    use Token::Word;
    let (mut protocol, mut sources, mut destinations, mut ports) =
        (Protocol::Any, Vec::new(), Vec::new(), Vec::new());
    loop {
        tokens = match tokens {
            [Word(verdict), ..] if ["accept", "drop", "reject"].contains(&verdict.as_str()) => {
                // Our own reject sends another ICMP message than nft's.
                let all = [
                    ("accept", Action::Accept),
                    ("drop", Action::Drop),
                    ("reject with tcp reset", Action::Reject),
                ];
                let is_it = |words: &str| {
                    words.split(' ').map(|word| Word(word.to_owned())).eq(tokens.iter().cloned())
                };
                let (_, action) = all.into_iter().find(|(words, action)| {
                    is_it(words) && (*action != Action::Reject || protocol == Protocol::Tcp)
                })?;
                return Some(Matches::Typed { protocol, sources, destinations, ports, action });
            }
            [Word(word), rest @ ..] if word == "counter" => rest,
            [Word(header), Word(field), value, rest @ ..] => {
                let values = match value {
                    Word(word) => std::slice::from_ref(word),
                    Token::Set(elements) if !elements.is_empty() => elements,
                    _ => return None,
                };
                let nets = || {
                    values
                        .iter()
                        .map(|value| net(value).filter(|net| net.addr().is_ipv6() == (header == "ip6")))
                        .collect::<Option<_>>()
                };
                match (header.as_str(), field.as_str()) {
                    ("ip" | "ip6", "saddr") if sources.is_empty() => sources = nets()?,
                    ("ip" | "ip6", "daddr") if destinations.is_empty() => destinations = nets()?,
                    ("tcp" | "udp", "dport") if ports.is_empty() => {
                        protocol = if header == "tcp" { Protocol::Tcp } else { Protocol::Udp };
                        ports = values.iter().map(|value| port_range(value)).collect::<Option<_>>()?;
                    }
                    _ => return None,
                }
                rest
            }
            _ => return None,
        }
    }
}

fn net(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<std::net::IpAddr>().ok().map(IpNet::from))
}

fn port_range(text: &str) -> Option<PortRange> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    // nft reads a leading zero as octal.
    let port = |text: &str| text.trim().parse().ok().filter(|port: &u16| port.to_string() == text.trim());
    Some(PortRange { first: port(first)?, last: port(last)? })
}

/// One rule for each combination of the sets' elements.
fn expanded(tokens: &[Token]) -> Result<Vec<String>, String> {
    let word_at = |index: Option<usize>| match index.and_then(|index| tokens.get(index)) {
        Some(Token::Word(word)) => word.as_str(),
        _ => "",
    };
    let mut rules = vec![Vec::new()];
    for (index, token) in tokens.iter().enumerate() {
        let before = |distance| word_at(index.checked_sub(distance));
        let choices = match token {
            Token::Word(word) => vec![word.clone()],
            Token::Quoted(text) => vec![plain(text)?.to_owned()],
            Token::Set(elements) if elements.is_empty() => return Err("it has an empty set".to_owned()),
            Token::Set(_) if (1..=index).any(|distance| MASKS.contains(&before(distance))) => {
                return Err("it has a set of flags".to_owned());
            }
            Token::Set(elements) => {
                let elements = elements
                    .iter()
                    .map(|element| plain(element).map(str::to_owned))
                    .collect::<Result<Vec<_>, _>>()?;
                match before(1) {
                    // None of them may match, so they stay in one rule.
                    "!=" if HEADERS.contains(&before(3)) && before(4) != "." => {
                        vec![elements.join(&format!(" {} {} != ", before(3), before(2)))]
                    }
                    operator if operator.ends_with("!=") || matches!(operator, "ne" | "map" | "vmap") => {
                        return Err(format!("its set after {operator} can't be split"));
                    }
                    _ => elements,
                }
            }
        };
        if rules.len() * choices.len() > RULES_MAX {
            return Err(format!("its sets would give more than {RULES_MAX} rules"));
        }
        rules = rules
            .iter()
            .flat_map(|rule| {
                choices.iter().map(move |choice| [&rule[..], std::slice::from_ref(choice)].concat())
            })
            .collect();
    }
    if rules.len() > 1
        && rules[0].iter().any(|word| matches!(word.as_str(), "limit" | "quota" | "count" | "numgen"))
    {
        return Err("its sets would give several rules, each with a limit of its own".to_owned());
    }
    Ok(rules.iter().map(|words| words.join(" ")).collect())
}

/// A value that means the same without its quotes or braces.
fn plain(text: &str) -> Result<&str, String> {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".:/-_".contains(c));
    if is_plain { Ok(text) } else { Err(format!("{text:?} needs quotes or braces, which rules can't have")) }
}
