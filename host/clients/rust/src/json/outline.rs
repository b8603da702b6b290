//! A summary of all that a value shows to a serializer, by which two values can be compared without
//! `PartialEq`.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use serde::Serialize;
use serde::ser::{self, Error as _};
use serde_json::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outline {
    hash: u64,
    /// Whether the value's JSON is `null`.
    is_null: bool,
    /// Whether the value has a `Some` whose JSON is that of `None`.
    pub(super) has_null_in_some: bool,
}

impl Outline {
    /// Fails for a number that is not finite, which `serde_json` would write as `null`.
    pub(super) fn of(value: &(impl Serialize + ?Sized)) -> Result<Self, String> {
        serde_path_to_error::serialize(value, Outliner).map_err(|error| error.to_string())
    }

    fn leaf(content: impl Hash) -> Self {
        Self { hash: hash_of(content), is_null: false, has_null_in_some: false }
    }

    fn null(kind: &str) -> Self {
        Self { is_null: true, ..Self::leaf(kind) }
    }

    fn within(self, label: impl Hash) -> Self {
        Self { hash: hash_of((label, self.hash)), ..self }
    }
}

fn hash_of(content: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}

struct Outliner;

/// Sums up the parts of a value in any order, because equal hash sets and hash maps differ in theirs.
struct Parts {
    sum: Outline,
    /// The hash of a map's latest key.
    key: u64,
}

impl Parts {
    fn new(label: impl Hash) -> Self {
        Self { sum: Outline::leaf(label), key: 0 }
    }

    fn add(&mut self, label: impl Hash, part: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let part = part.serialize(Outliner)?.within(label);
        self.sum.hash = self.sum.hash.wrapping_add(part.hash);
        self.sum.has_null_in_some |= part.has_null_in_some;
        Ok(())
    }
}

/// An integer's width is left out, as it is in JSON.
macro_rules! leaves {
    ($($method:ident($type:ty) as $hashed:ty;)*) => {$(
        fn $method(self, value: $type) -> Result<Outline, Error> {
            Ok(Outline::leaf(<$hashed>::from(value)))
        }
    )*};
}

impl ser::Serializer for Outliner {
    type Ok = Outline;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    leaves! {
        serialize_bool(bool) as bool;
        serialize_i8(i8) as i128;
        serialize_i16(i16) as i128;
        serialize_i32(i32) as i128;
        serialize_i64(i64) as i128;
        serialize_i128(i128) as i128;
        serialize_u8(u8) as i128;
        serialize_u16(u16) as i128;
        serialize_u32(u32) as i128;
        serialize_u64(u64) as i128;
        serialize_u128(u128) as u128;
        serialize_char(char) as char;
        serialize_str(&str) as &str;
        serialize_bytes(&[u8]) as &[u8];
    }

    fn serialize_f32(self, value: f32) -> Result<Outline, Error> {
        self.serialize_f64(value.into())
    }

    /// The value is left out, because a type that rounds its numbers on purpose is no mistake.
    fn serialize_f64(self, value: f64) -> Result<Outline, Error> {
        if !value.is_finite() {
            return Err(Error::custom(format!("{value} is not a JSON number")));
        }
        Ok(Outline::leaf("float"))
    }

    fn serialize_none(self) -> Result<Outline, Error> {
        Ok(Outline::null("none"))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Outline, Error> {
        let inner = value.serialize(self)?.within("some");
        Ok(Outline { has_null_in_some: inner.has_null_in_some || inner.is_null, ..inner })
    }

    fn serialize_unit(self) -> Result<Outline, Error> {
        Ok(Outline::null("unit"))
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<Outline, Error> {
        Ok(Outline::null(name))
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        _variant: &'static str,
    ) -> Result<Outline, Error> {
        Ok(Outline::leaf((name, index)))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<Outline, Error> {
        Ok(value.serialize(self)?.within(name))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        _variant: &'static str,
        value: &T,
    ) -> Result<Outline, Error> {
        Ok(Outline { is_null: false, ..value.serialize(self)?.within((name, index)) })
    }

    fn serialize_seq(self, _length: Option<usize>) -> Result<Parts, Error> {
        Ok(Parts::new("sequence"))
    }

    fn serialize_tuple(self, length: usize) -> Result<Parts, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_struct(self, name: &'static str, _length: usize) -> Result<Parts, Error> {
        Ok(Parts::new(name))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        _variant: &'static str,
        _length: usize,
    ) -> Result<Parts, Error> {
        Ok(Parts::new((name, index)))
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Parts, Error> {
        Ok(Parts::new("map"))
    }

    fn serialize_struct(self, name: &'static str, _length: usize) -> Result<Parts, Error> {
        Ok(Parts::new(name))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        _variant: &'static str,
        _length: usize,
    ) -> Result<Parts, Error> {
        Ok(Parts::new((name, index)))
    }
}

macro_rules! parts {
    ($($kind:ident::$method:ident($($field:ident)?);)*) => {$(
        impl ser::$kind for Parts {
            type Ok = Outline;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($field: &'static str,)?
                value: &T,
            ) -> Result<(), Error> {
                self.add(($($field,)?), value)
            }

            fn end(self) -> Result<Outline, Error> {
                Ok(self.sum)
            }
        }
    )*};
}

parts! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(field);
    SerializeStructVariant::serialize_field(field);
}

impl ser::SerializeMap for Parts {
    type Ok = Outline;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(Outliner)?.hash;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, value)
    }

    fn end(self) -> Result<Outline, Error> {
        Ok(self.sum)
    }
}
