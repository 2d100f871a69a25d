//! Compares every character of each character set with the server's own conversion. With
//! `CHARSETS=record`, the test writes the server's mappings for the next build instead.

use std::{env, fs};

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::tree;
use mysql::prelude::Queryable;

use super::Pipeline;

/// `mapping.rs` beside it describes the format.
const MAPPINGS: &str = "core/schema/src/charset/mappings.txt";

/// Byte sequences `x` of one to four bytes that may be characters of the Basic Multilingual Plane,
/// each with its code in [`MAPPINGS`].
const SEQUENCES: [&str; 4] = [
    "SELECT n code, CHAR(n) x FROM bytes",
    "SELECT a.n * 256 + b.n, CHAR(a.n, b.n) FROM bytes a, bytes b WHERE a.n > 127",
    "SELECT 65536 + a.n * 256 + b.n, CHAR(143, a.n, b.n) FROM bytes a, bytes b WHERE a.n > 127",
    "SELECT 65536 + ((a.n * 10 + b.n) * 126 + c.n) * 10 + d.n, \
     CHAR(129 + a.n, 48 + b.n, 129 + c.n, 48 + d.n) \
     FROM bytes a, bytes b, bytes c, bytes d WHERE a.n < 4 AND b.n < 10 AND c.n < 126 AND d.n < 10",
];

/// A character's code, bytes and code point.
type Character = (u32, Vec<u8>, u32);

#[test]
fn slow_every_character_is_converted_as_by_the_server() {
    let pipeline = Pipeline::start("characters", Versions::all(Version::DEFAULT), &[]);
    let (source, mut sql) = (&pipeline.source, pipeline.source.connect());
    let bytes: Vec<String> = (0..256).map(|byte| format!("({byte})")).collect();
    source.run(&[
        "CREATE TABLE d.bytes (n INT PRIMARY KEY)",
        &format!("INSERT INTO d.bytes VALUES {}", bytes.join(",")),
    ]);
    let charsets: Vec<(String, usize)> = source.rows(
        "SELECT character_set_name, maxlen FROM information_schema.character_sets \
         WHERE character_set_name <> 'binary' ORDER BY 1",
    );
    let unicode: Vec<char> = (char::MIN..=char::MAX).collect();
    let mut paragraphs = Vec::new();
    for (name, bytes_max) in &charsets {
        source.run(&[&format!(
            "CREATE TABLE d.{name} (id SERIAL, t LONGTEXT CHARSET {name})"
        )]);
        let mut insert = |charset: &str, bytes: Vec<u8>| {
            let hex: String = bytes
                .iter()
                .flat_map(|byte| [byte >> 4, byte & 15])
                .flat_map(|digit| char::from_digit(digit.into(), 16))
                .collect();
            sql.query_drop(format!(
                "INSERT INTO d.{name} (t) VALUES (_{charset} x'{hex}')"
            ))
            .expect(name);
        };
        // These rows have `?` for the characters that the character set is missing.
        let planes = if *bytes_max == 4 { 17 } else { 1 };
        for plane in unicode.chunks(1 << 16).take(planes) {
            insert("utf8mb4", String::from_iter(plane).into_bytes());
        }
        // Several sequences can stand for one character.
        if !name.starts_with("utf") && name != "ucs2" {
            let characters = characters(source, name, *bytes_max);
            paragraphs.push(format!(
                "{name} {bytes_max}{}\n",
                mapping_lines(&characters)
            ));
            insert(
                name,
                characters
                    .into_iter()
                    .flat_map(|(_, bytes, _)| bytes)
                    .collect(),
            );
        }
    }
    let (path, mappings) = (tree::root().join(MAPPINGS), paragraphs.join("\n"));
    if env::var("CHARSETS").is_ok_and(|mode| mode == "record") {
        return fs::write(path, mappings).expect(MAPPINGS);
    }
    assert!(
        fs::read_to_string(path).expect(MAPPINGS) == mappings,
        "this server's mappings are not those in {MAPPINGS}"
    );

    let mut rows = pipeline.rows("tables=d.*,!d.bytes").into_iter();
    for (name, _) in &charsets {
        for selected in source.rows::<String>(&format!("SELECT t FROM d.{name} ORDER BY id")) {
            let row = rows.next().expect(name);
            let streamed = row["after"]["t"].as_str().expect(name);
            let mut pairs = streamed.chars().zip(selected.chars());
            assert!(selected.len() >= 127, "{name}: {selected}");
            assert!(
                streamed == selected,
                "{name}: {:?}",
                pairs.find(|(a, b)| a != b)
            );
        }
    }
}

/// Returns the sequences that the server converts to one character, other than `?` for "unmapped".
fn characters(source: &Server, charset: &str, bytes_max: usize) -> Vec<Character> {
    let mut sequences = vec![SEQUENCES[0], SEQUENCES[1], SEQUENCES[bytes_max - 1]];
    sequences.truncate(bytes_max);
    let sequences = sequences.join(" UNION ALL ").replace("bytes", "d.bytes");
    let utf32 = format!("HEX(CONVERT(CONVERT(x USING {charset}) USING utf32))");
    source.rows(&format!(
        "SELECT code, x, CONV({utf32}, 16, 10) FROM ({sequences}) s \
         WHERE LENGTH(CONVERT(x USING {charset})) = LENGTH(x) AND LENGTH({utf32}) = 8 \
         AND ({utf32} <> '0000003F' OR code = 63) ORDER BY code"
    ))
}

fn mapping_lines(characters: &[Character]) -> String {
    let mut text = String::new();
    for line in characters.chunk_by(|(code, ..), (next, ..)| code + 1 == *next) {
        text += &format!("\n{:x}:", line[0].0);
        for range in line.chunk_by(|(.., point), (.., next)| point + 1 == *next) {
            text += &format!(" {:x}", range[0].2);
            if let [_, .., (.., last)] = range {
                text += &format!("-{last:x}");
            }
        }
    }
    text
}
