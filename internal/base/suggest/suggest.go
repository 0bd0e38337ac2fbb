// Package suggest finds the command, flag or key that a user meant by an unknown word.
//
// It first looks the word up among synonyms, and then checks for a typo or an abbreviation. It
// prefers no suggestion to a wrong one, because users tend to follow suggestions. All comparisons
// ignore case, dashes and underscores.
package suggest

import (
	"slices"
	"strings"
)

const (
	// minTypoLength is the length below which only an exact match counts.
	minTypoLength = 3

	// minWrongLetterLength is the length from which a typo may be a wrong letter. In a shorter
	// word, a wrong letter usually makes another word, as in parse and pause.
	minWrongLetterLength = 6

	// minTwoTyposLength is the length from which a word may have two typos.
	minTwoTyposLength = 8

	// minPrefixLength is the length of the shortest abbreviation.
	minPrefixLength = 4
)

// Synonym maps words that users know from other programs to outlog's equivalent.
type Synonym struct {
	// Guesses are the words that users try, separated by spaces.
	Guesses string
	// Word is outlog's word. If it is set, the synonym applies only where that word is valid.
	Word string
	// Advice replaces "did you mean Word?". It is required if Word is empty.
	Advice string
}

// Advice says what to write instead of an unknown word, such as "did you mean status?". It
// returns "" if it has no good suggestion. The first synonym that applies wins.
func Advice(typed string, valid []string, synonyms []Synonym) string {
	for _, synonym := range synonyms {
		isValidHere := synonym.Word == "" || slices.Contains(valid, synonym.Word)
		guesses := strings.Fields(normalize(synonym.Guesses))
		if !isValidHere || !slices.Contains(guesses, normalize(typed)) {
			continue
		}
		if synonym.Advice != "" {
			return synonym.Advice
		}
		return "did you mean " + synonym.Word + "?"
	}

	if word := BySpelling(typed, valid); word != "" {
		return "did you mean " + word + "?"
	}
	return ""
}

// BySpelling returns the valid word that typed misspells or abbreviates, or "" if there is none.
// Of several misspelled words it returns the closest. An abbreviation must be unambiguous.
func BySpelling(typed string, valid []string) string {
	typed = normalize(typed)

	var nearMisses, completions []string
	for _, word := range valid {
		if isNearMiss(typed, normalize(word)) {
			nearMisses = append(nearMisses, word)
		}
		if len(typed) >= minPrefixLength && strings.HasPrefix(normalize(word), typed) {
			completions = append(completions, word)
		}
	}

	if len(nearMisses) > 0 {
		return slices.MinFunc(nearMisses, func(a, b string) int {
			return Distance(typed, normalize(a)) - Distance(typed, normalize(b))
		})
	}
	if len(completions) == 1 {
		return completions[0]
	}
	return ""
}

var separatorRemover = strings.NewReplacer("-", "", "_", "")

func normalize(word string) string { return separatorRemover.Replace(strings.ToLower(word)) }

// isNearMiss reports whether typed differs from word by no more than a slip of the fingers.
func isNearMiss(typed, word string) bool {
	length := min(len(typed), len(word))
	switch {
	case typed == word:
		return true
	case length < minTypoLength:
		return false
	case IsTransposition(typed, word):
		return true
	case length < minWrongLetterLength:
		// The first letter must match, or prun would lead to run.
		hasMissingOrExtraLetter := len(typed) != len(word) && Distance(typed, word) == 1
		return hasMissingOrExtraLetter && typed[0] == word[0]
	case length < minTwoTyposLength:
		return Distance(typed, word) == 1
	}
	return Distance(typed, word) <= 2
}

// IsTransposition reports whether swapping two adjacent bytes turns a into b.
func IsTransposition(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) - 1 {
		if a[i] != b[i] {
			return a[i] == b[i+1] && a[i+1] == b[i] && a[i+2:] == b[i+2:]
		}
	}
	return false
}

// Distance returns the Levenshtein distance: the number of bytes that must be inserted, deleted
// or replaced to turn a into b.
func Distance(a, b string) int {
	// row[j] is the distance between b[:j] and the part of a that has been processed.
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaceCost := diagonal
			if a[i] != b[j] {
				replaceCost++
			}
			diagonal = row[j+1]
			row[j+1] = min(replaceCost, diagonal+1, row[j]+1)
		}
	}
	return row[len(b)]
}
