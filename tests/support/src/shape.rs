//! Finds the fields of a type by what it asks of a deserializer, so no test has to list them.
//! k8s-openapi is compiled again for each deserializer, so give its types no other than this one.

use std::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// What a type expects at one place of a document.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    /// An object with these fields.
    Struct(&'static [&'static str]),
    /// An object with any keys.
    Map,
    /// An array.
    List,
    /// A string.
    Text,
    /// An integer or a float.
    Number,
    /// `true` or `false`.
    Bool,
    /// One of several shapes, as in `IntOrString`.
    Any,
    /// The type skips this place.
    Ignored,
}

/// The function [`shape`] of one type.
pub type Schema = fn(&str) -> Shape;

/// What `T` expects at this JSON pointer. Any word, such as `*`, selects an item of a list or a map.
pub fn shape<T: DeserializeOwned>(path: &str) -> Shape {
    T::deserialize(Tracer(path)).err().unwrap_or(Shape::Ignored)
}

/// The path of each field that `Ours` reads and `Theirs` lacks, and a sentence for each other difference.
pub fn decoder_faults<Ours: DeserializeOwned, Theirs: DeserializeOwned>() -> Vec<String> {
    compare(shape::<Ours>, shape::<Theirs>, "")
}

fn compare(ours: Schema, theirs: Schema, path: &str) -> Vec<String> {
    let below = |names: &[&str]| -> Vec<String> {
        let paths = names.iter().map(|name| format!("{path}/{name}"));
        paths.flat_map(|path| compare(ours, theirs, &path)).collect()
    };
    match (ours(path), theirs(path)) {
        (_, Shape::Ignored) => vec![path.to_owned()],
        (Shape::Struct(names), Shape::Struct(_)) => below(names),
        (Shape::List, Shape::List) | (Shape::Map, Shape::Map) => below(&["*"]),
        // A struct with `#[serde(flatten)]` does not list its fields, so the test has to say which ones it must know.
        (Shape::Map, Shape::Struct(names)) => {
            let mut known = names.to_vec();
            known.retain(|name| ours(&format!("{path}/{name}")) != Shape::Any);
            let note = format!("{path} flattens all but {}", known.join(", "));
            [vec![note], below(&known)].concat()
        }
        (Shape::Any | Shape::Ignored, _) => Vec::new(),
        (read, real) if read == real => Vec::new(),
        (read, real) => vec![format!("{path} is {real:?}, not {read:?}")],
    }
}

/// The same for a value that is written at `path`. It may be a merge patch, also a strategic one.
pub fn value_faults(theirs: Schema, path: &str, value: &Value) -> Vec<String> {
    let below =
        |name: &str, part: &Value| value_faults(theirs, &format!("{path}/{}", name.replace('/', "~1")), part);
    match (value, theirs(path)) {
        (_, Shape::Ignored) => vec![path.to_owned()],
        (Value::Object(fields), Shape::Struct(_) | Shape::Map) => {
            let fields = fields.iter().filter(|(name, _)| *name != "$patch");
            fields.flat_map(|(name, part)| below(name, part)).collect()
        }
        (Value::Array(items), Shape::List) => items.iter().flat_map(|item| below("*", item)).collect(),
        (Value::Null, _)
        | (_, Shape::Any)
        | (Value::String(_), Shape::Text)
        | (Value::Number(_), Shape::Number)
        | (Value::Bool(_), Shape::Bool) => Vec::new(),
        (_, real) => vec![format!("{path} is {real:?}, not {value}")],
    }
}

/// A document that has only this path. At its end, decoding fails, and the error is the shape that the type has asked for.
#[derive(Clone, Copy)]
struct Tracer<'a>(&'a str);

impl<'a> Tracer<'a> {
    /// The first name of the path, and the document below it.
    fn split(self) -> (&'a str, Self) {
        let path = self.0.strip_prefix('/').unwrap_or_default();
        let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        (name, Self(rest))
    }

    fn enter(self, shape: Shape) -> Result<Self, Shape> {
        if self.0.is_empty() { Err(shape) } else { Ok(self) }
    }
}

/// The methods for shapes that have nothing below them.
macro_rules! leaves {
    ($shape:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
            self.enter(Shape::$shape)?;
            Err(Shape::Ignored)
        }
    )*};
}

impl<'de> Deserializer<'de> for Tracer<'_> {
    type Error = Shape;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Shape> {
        visitor.visit_map(self.enter(Shape::Struct(names))?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_map(self.enter(Shape::Map)?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_seq(self.enter(Shape::List)?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        visitor.visit_newtype_struct(self)
    }

    leaves!(Text: deserialize_str deserialize_string);
    leaves!(Number: deserialize_i32 deserialize_i64 deserialize_u16 deserialize_u32 deserialize_u64);
    leaves!(Bool: deserialize_bool);
    leaves!(Any: deserialize_any);
    leaves!(Ignored: deserialize_ignored_any);
    serde::forward_to_deserialize_any! {
        i8 i16 u8 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct enum identifier
    }
}

impl<'de> MapAccess<'de> for Tracer<'_> {
    type Error = Shape;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Shape> {
        seed.deserialize(StrDeserializer::<Shape>::new(self.split().0))
            .map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Shape> {
        seed.deserialize(self.split().1)
    }
}

impl<'de> SeqAccess<'de> for Tracer<'_> {
    type Error = Shape;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Shape> {
        seed.deserialize(self.split().1).map(Some)
    }
}

impl de::Error for Shape {
    fn custom<T: fmt::Display>(message: T) -> Self {
        panic!("cannot trace the fields of this type: {message}")
    }
}

impl std::error::Error for Shape {}

impl fmt::Display for Shape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{self:?}")
    }
}
