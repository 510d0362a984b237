//! Subnets as users write them.

use std::str::FromStr;

/// Reads `10.001.0.0/24` as `10.1.0.0/24`. ipnet refuses leading zeros, but released versions of PVC accept them.
pub fn parse_subnet<T: FromStr>(text: &str) -> Result<T, T::Err> {
    let Some((address, prefix)) = text.split_once('/') else { return text.parse() };
    let is_octet =
        |part: &str| (1..=3).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
    let plain = |part: &str| match part.parse::<u8>() {
        Ok(octet) if is_octet(part) => octet.to_string(),
        _ => part.to_owned(),
    };
    let parts = Vec::from_iter(address.split('.').map(plain));
    format!("{}/{prefix}", parts.join(".")).parse()
}

#[cfg(test)]
mod tests {
    use ipnet::{IpNet, Ipv4Net};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn other_text_is_read_as_it_is() {
        for text in ["", "/", "10.1.0.0", "10.+1.0.0/24", "10.0001.0.0/24", "10.256.0.0/24", "10.1.0/24"] {
            assert!(parse_subnet::<IpNet>(text).is_err(), "{text}");
        }
        assert_eq!(parse_subnet::<IpNet>("2001:0db8::/64").unwrap().to_string(), "2001:db8::/64");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn leading_zeros_change_nothing(octets: [u8; 4], width in 1..=3_usize, prefix in 0..=32_u8) {
            let address = octets.map(|octet| format!("{octet:0width$}")).join(".");
            let expected = Ipv4Net::new(octets.into(), prefix).unwrap();
            prop_assert_eq!(parse_subnet(&format!("{address}/{prefix}")), Ok(expected));
        }
    }
}
