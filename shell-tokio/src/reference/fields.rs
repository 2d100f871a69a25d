//! Extracts a struct's fields and their doc comments from Rust source.

/// A struct field.
pub struct Field {
    pub name: String,
    /// The Rust type.
    pub kind: String,
    pub text: String,
    /// The default stated in the doc comment.
    pub default: Option<String>,
    /// Whether the field may be omitted.
    pub is_optional: bool,
    /// Whether the field is `#[serde(flatten)]`.
    pub is_flat: bool,
}

/// Whether `source` defines the struct.
pub fn has(source: &str, name: &str) -> bool {
    source.contains(&format!("struct {name} {{\n"))
}

/// Returns a struct's doc comment and fields from rustfmt-formatted source.
pub fn of(source: &str, name: &str) -> (String, Vec<Field>) {
    let (before, rest) = source
        .split_once(&format!("struct {name} {{\n"))
        .unwrap_or_else(|| panic!("there is no struct {name}"));
    let (inside, _) = rest.split_once("\n}").expect("it ends");
    let before = before.rsplit_once("\n\n").map_or(before, |(_, last)| last);
    let mut fields = Vec::new();
    let (mut docs, mut attributes) = (Vec::new(), Vec::new());
    for line in inside.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            docs.push(text.trim());
        } else if let Some(inner) = line.strip_prefix("#[serde(") {
            attributes.extend(inner.trim_end_matches(")]").split(", "));
        } else {
            let (head, kind) = line.split_once(": ").expect("a field");
            let text = std::mem::take(&mut docs).join(" ");
            let (text, default) = match text.split_once(" Default: ") {
                Some((text, default)) => (text.to_owned(), Some(default.to_owned())),
                None => (text, None),
            };
            let known = ["default", "skip_serializing_if", "flatten"];
            let is_known = |part: &&str| known.iter().any(|known| part.starts_with(known));
            assert!(attributes.iter().all(is_known), "{name}: {attributes:?}");
            fields.push(Field {
                name: head.rsplit(' ').next().unwrap_or(head).to_owned(),
                kind: kind.trim_end_matches(',').to_owned(),
                text,
                default,
                is_optional: kind.starts_with("Option<")
                    || attributes.iter().any(|part| part.starts_with("default")),
                is_flat: attributes.contains(&"flatten"),
            });
            attributes.clear();
        }
    }
    let text = before
        .lines()
        .filter_map(|line| line.trim().strip_prefix("///"));
    (text.map(str::trim).collect::<Vec<_>>().join(" "), fields)
}

/// Returns the user-facing name of a type.
pub fn shown(kind: &str) -> &str {
    match inner(kind) {
        "String" => "text",
        "PathBuf" => "path",
        "bool" => "true or false",
        "u8" | "u16" | "u32" | "u64" | "usize" | "Scn" => "number",
        "toml::Value" => "number of bytes, or text such as `\"100GiB\"`",
        "GtidSet" => "GTID set",
        "Urgency" => "`critical`, `warning` or `notice`",
        "Kind" => "name",
        kind if kind.starts_with("Vec<") => "list",
        _ => "",
    }
}

/// Strips `Option` from a type.
pub fn inner(kind: &str) -> &str {
    let inner = kind.strip_prefix("Option<");
    inner
        .and_then(|inner| inner.strip_suffix('>'))
        .unwrap_or(kind)
}

impl Field {
    /// Returns the field's description. Panics if it has none.
    #[track_caller]
    pub fn said(&self) -> String {
        assert!(
            !self.text.is_empty(),
            "`{}` has no text: write one above it, for docs/reference/",
            self.name
        );
        let text = self.text.trim_end_matches('.');
        text.replace("None: ", "`null`: ")
    }
}

#[test]
fn fields_are_read_with_what_is_said_of_them() {
    let source = "
/// Other.
struct B {
}

/// A
/// type.
#[derive(X)]
pub struct A {
    /// One
    /// thing.
    /// Default: `2`
    pub(super) a: Option<u8>,
    #[serde(flatten)]
    pub b: B,
}
";
    let (text, fields) = of(source, "A");
    assert_eq!((text.as_str(), fields.len()), ("A type.", 2));
    assert_eq!(
        (fields[0].name.as_str(), shown(&fields[0].kind)),
        ("a", "number")
    );
    assert_eq!(fields[0].said(), "One thing");
    assert_eq!(fields[0].default.as_deref(), Some("`2`"));
    assert!(fields[0].is_optional && fields[1].is_flat && !fields[1].is_optional);
}
