package handbook

import (
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/kljensen/snowball/english"
)

// The weights of the places where a word can stand. A word in a section's text has the weight 1.
const (
	headingWeight   = 4.0
	topicWeight     = 3.0
	pageTitleWeight = 2.0
	codeWeight      = 0.2 // programs repeat their names
)

// saturation and lengthEffect are the parameters k1 and b of the ranking function BM25.
const saturation, lengthEffect = 1.6, 0.6

// searchIndex finds the sections that answer a question. It compares the stems of words, so "deleting" finds "delete", and
// ranks with BM25, in which a rare word counts more than a common one. A section needn't have all words of the question.
type searchIndex struct {
	sections []section
	stems    map[string]string // by each word of the sections
	synonyms map[string][]string
	// scores has the score of each stem in the sections that contain it, by their positions.
	scores map[string]map[int]float64
	// keywordTexts has the text of each section as stems, without stop words. Each stem has a space on both sides.
	keywordTexts []string
}

var wordPattern = regexp.MustCompile(`[\p{L}\p{N}]+(?:[_-][\p{L}\p{N}]+)*`)

// words returns the words of a text in lower case. A name such as "max_keys" is followed by its parts.
func words(text string) (out []string) {
	for _, word := range wordPattern.FindAllString(strings.ToLower(text), -1) {
		out = append(out, word)
		if parts := strings.FieldsFunc(word, func(r rune) bool { return r == '_' || r == '-' }); len(parts) > 1 {
			out = append(out, parts...)
		}
	}
	return out
}

func stemOf(word string) string { return english.Stem(word, true) }

// isStopWord reports whether a word says little about the subject of a question. Some usual stop words matter here, as in
// "pay once" or "the same worker".
func isStopWord(word string) bool {
	return english.IsStopWord(word) && !slices.Contains([]string{"down", "once", "own", "same"}, word)
}

func newSearchIndex(sections []section) *searchIndex {
	x := &searchIndex{sections: sections, stems: map[string]string{}, synonyms: synonymsByStem(), scores: map[string]map[int]float64{}}
	meanLength, topicsOf := 1.0, topicsByLink()
	for _, s := range sections {
		meanLength += float64(len(s.text)) / float64(len(sections))
	}
	for i, s := range sections {
		x.count(i, s.text, 1/(1-lengthEffect+lengthEffect*float64(len(s.text))/meanLength))
		x.count(i, s.code, codeWeight)
		x.count(i, s.Heading, headingWeight)
		x.count(i, s.Page, pageTitleWeight)
		x.count(i, topicsOf[s.Link], topicWeight)
		keywords := slices.DeleteFunc(words(s.Heading+" "+topicsOf[s.Link]+" "+s.text), isStopWord)
		for j, word := range keywords {
			keywords[j] = x.stems[word]
		}
		x.keywordTexts = append(x.keywordTexts, " "+strings.Join(keywords, " ")+" ")
	}
	for _, counts := range x.scores {
		x.turnIntoScores(counts)
	}
	return x
}

// turnIntoScores replaces how often the sections contain a word by the word's score in them.
func (x *searchIndex) turnIntoScores(counts map[int]float64) {
	found := float64(len(counts))
	rarity := math.Log(1 + (float64(len(x.sections))-found+0.5)/(found+0.5))
	for i, count := range counts {
		counts[i] = rarity * count / (count + saturation)
	}
}

// scorePair returns the scores of the sections in which one word follows the other.
func (x *searchIndex) scorePair(first, second string) map[int]float64 {
	pair, scores := " "+stemOf(first)+" "+stemOf(second)+" ", map[int]float64{}
	for i := range x.scores[stemOf(first)] {
		if count := strings.Count(x.keywordTexts[i], pair); count > 0 {
			scores[i] = float64(count)
		}
	}
	x.turnIntoScores(scores)
	return scores
}

// count adds the weight to a section's count of each word in the text.
func (x *searchIndex) count(section int, text string, weight float64) {
	for _, word := range words(text) {
		stem, isKnown := x.stems[word]
		if !isKnown {
			stem = stemOf(word)
			x.stems[word] = stem
		}
		if x.scores[stem] == nil {
			x.scores[stem] = map[int]float64{}
		}
		x.scores[stem][section] += weight
	}
}
