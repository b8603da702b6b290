//! Ranks passages by relevance with BM25 (Robertson and Zaragoza 2009), k1 = 1.2 and b = 0.75.

use std::collections::BTreeMap;

/// A page and one of its passages.
pub type Passage = (String, String);

const K1: f64 = 1.2;
const B: f64 = 0.75;

fn words(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_alphanumeric());
    words.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

/// Returns the matching passages, best first. Ties keep their input order.
pub fn best<'a>(question: &str, passages: &'a [Passage], most: usize) -> Vec<&'a Passage> {
    let texts: Vec<Vec<String>> = passages.iter().map(|(_page, text)| words(text)).collect();
    let mean = texts.iter().map(Vec::len).sum::<usize>().max(1) as f64 / texts.len().max(1) as f64;
    let mut having = BTreeMap::new();
    for word in words(question) {
        let count = texts.iter().filter(|text| text.contains(&word)).count();
        having.insert(word, count as f64);
    }
    let score = |text: &Vec<String>| -> f64 {
        let length = K1 * (1.0 - B + B * text.len() as f64 / mean);
        let of_word = |(word, having): (&String, &f64)| {
            let often = text.iter().filter(|other| *other == word).count() as f64;
            let rarity = ((texts.len() as f64 - having + 0.5) / (having + 0.5)).ln_1p();
            rarity * often * (K1 + 1.0) / (often + length)
        };
        having.iter().map(of_word).sum()
    };
    let mut scored: Vec<(f64, &Passage)> = texts.iter().map(score).zip(passages).collect();
    scored.retain(|(score, _passage)| *score > 0.0);
    scored.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    scored.into_iter().take(most).map(|(_score, passage)| passage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_words_count_more_than_common_ones() {
        let passages = ["Owls hunt at night.", "Owls are birds.", "Many birds sing at dawn."];
        let passages = passages.map(|text| ("page".to_owned(), text.to_owned()));
        let found = best("When do owls hunt?", &passages, 2);
        let found: Vec<&str> = found.iter().map(|(_page, text)| text.as_str()).collect();
        assert_eq!(found, ["Owls hunt at night.", "Owls are birds."]);
        assert!(best("fish", &passages, 2).is_empty());
    }
}
