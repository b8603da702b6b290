//! Encodes values as JSON, and refuses those that the encoding would silently change.

mod outline;

use bytes::Bytes;
use quorate_types::RequestError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::outline::Outline;

/// Encodes a value for another program, which sees only the JSON.
pub(crate) fn encode(what: &str, value: &(impl Serialize + ?Sized)) -> Result<Bytes, RequestError> {
    let (data, _outline) = outlined(value).map_err(|error| no_json_form(what, &error))?;
    Ok(data)
}

/// Encodes a value that the program will read back, with a type that is not known here.
pub(crate) fn encode_stored(
    what: &str,
    value: &(impl Serialize + ?Sized),
) -> Result<Bytes, RequestError> {
    let (data, outline) = outlined(value).map_err(|error| no_json_form(what, &error))?;
    if outline.has_null_in_some {
        return Err(no_json_form(what, "a `Some` of a null would come back as `None`"));
    }
    Ok(data)
}

/// Returns a value's JSON and the copy that it decodes to, or the reason why the two values differ.
pub(crate) fn round_trip<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Bytes, T), String> {
    let (data, outline) = outlined(value)?;
    let copy: T = serde_json::from_slice(&data).map_err(|error| error.to_string())?;

    if Outline::of(&copy)? != outline {
        return Err(format!(
            "this `{}` would come back as another value, as `Some(None)` comes back as `None`",
            std::any::type_name::<T>()
        ));
    }
    Ok((data, copy))
}

fn outlined(value: &(impl Serialize + ?Sized)) -> Result<(Bytes, Outline), String> {
    let outline = Outline::of(value)?;
    let data = serde_json::to_vec(value).map_err(|error| error.to_string())?;
    Ok((data.into(), outline))
}

fn no_json_form(what: &str, reason: &str) -> RequestError {
    RequestError::Invalid(format!("{what} has no JSON form: {reason}"))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap, HashSet};
    use std::fmt::Debug;
    use std::time::Duration;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Payment {
        Cash,
        Card(String),
        Split(u8, u8),
        Invoice { days: Option<u16> },
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Order {
        #[serde(skip_deserializing)]
        total: u32,
    }

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Answer {
        Nothing {},
        Receipt { id: u32 },
    }

    #[test]
    fn ordinary_values_come_back_equal() {
        #[track_caller]
        fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(value: T) {
            assert_eq!(round_trip(&value).expect("an equal copy").1, value);
        }

        check((0..100).collect::<HashSet<u32>>());
        check((0..100).map(|key| (key, key.to_string())).collect::<HashMap<i64, _>>());
        check([Payment::Cash, Payment::Card("visa".into()), Payment::Split(1, 2)]);
        check(Payment::Invoice { days: None });
        check(((), 'é', 10.5_f32, u128::MAX, Duration::MAX, Bytes::from("raw")));
        check(json!({ "items": [1, -1, 0.5, null, { "nested": true }] }));
    }

    #[test]
    fn value_that_would_change_is_refused() {
        #[track_caller]
        fn check<T: Debug + Serialize + DeserializeOwned>(value: T, reason: &str) {
            let error = round_trip(&value).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }

        check(Some(f64::NAN), "NaN is not a JSON number");
        check(BTreeMap::from([("rate".to_owned(), [Some(f32::INFINITY)])]), "rate[0]: inf");
        check(vec![Some(None::<u8>)], "another value");
        check(Some(()), "another value");
        check(Order { total: 7 }, "another value");
        check(Answer::Receipt { id: 7 }, "another value");
    }

    #[test]
    fn only_a_stored_value_may_not_have_a_null_in_some() {
        assert_eq!(encode("the message", &Some(None::<u8>)).expect("null"), "null");
        encode_stored("the value", &[Some(None::<u8>)]).expect_err("it becomes None");
        assert_eq!(encode_stored("the value", &[Some(1), None]).expect("JSON"), "[1,null]");

        let error = encode("the message", &[f64::NEG_INFINITY]).expect_err("not a number");
        assert!(error.to_string().contains("-inf is not a JSON number"), "{error}");
    }
}
