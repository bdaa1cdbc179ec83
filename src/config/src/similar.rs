//! Finds the names that a mistyped one may have meant.

/// The most names that are suggested.
const SUGGESTED_MAX: usize = 3;
/// A shorter word is a part of too many names.
const PART_LETTERS_MIN: usize = 4;

/// The names that `word` may have meant: the nearest one if it differs in few letters, otherwise
/// those that contain the word.
pub fn similar<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let names: Vec<&str> = names.collect();
    let nearest = names.iter().map(|name| (distance(word, name), *name)).min();
    match nearest {
        Some((letters, name)) if letters <= word.len().div_ceil(4) => vec![name],
        _ if word.len() < PART_LETTERS_MIN => Vec::new(),
        _ => names.into_iter().filter(|name| name.contains(word)).take(SUGGESTED_MAX).collect(),
    }
}

/// How many letters have to be added, removed or replaced to turn one word into the other.
fn distance(one: &str, other: &str) -> usize {
    let other: Vec<char> = other.chars().collect();
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (line, letter) in one.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = line + 1;
        for (column, wanted) in other.iter().enumerate() {
            let replaced = diagonal + usize::from(letter != *wanted);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(row[column] + 1).min(diagonal + 1);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distance_counts_letters() {
        assert_eq!(distance("name", "name"), 0);
        assert_eq!(distance("nam", "name"), 1);
        assert_eq!(distance("dtaa-dir", "data-dir"), 2);
        assert_eq!((distance("", "abc"), distance("abc", "")), (3, 3));
    }

    #[test]
    fn a_typing_error_has_one_suggestion_and_a_part_of_a_name_has_several() {
        let names = ["name", "data-dir", "listen-peer-urls", "initial-advertise-peer-urls"];
        let suggested = |word| similar(word, names.into_iter());
        assert_eq!(suggested("nam"), ["name"]);
        assert_eq!(suggested("datadir"), ["data-dir"]);
        assert_eq!(suggested("peer-urls"), ["listen-peer-urls", "initial-advertise-peer-urls"]);
        assert_eq!(suggested("nonsense"), [""; 0]);
        assert_eq!(suggested("x"), [""; 0]);
        assert_eq!(similar("x", std::iter::empty()), [""; 0]);
    }
}
