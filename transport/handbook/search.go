package handbook

import (
	"cmp"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/kljensen/snowball/english"
)

const (
	maxHits = 20
	// maxTerms limits the number of words in a search. Further words are ignored.
	maxTerms = 24
	// excerptLength is the length of the text on each side of the found word in an excerpt, in bytes.
	excerptLength = 120
)

// The weights of the ranking. A word of the query that stands once in a section's text has the weight 1.
const (
	headingWeight   = 4.0
	topicWeight     = 3.0
	pageTitleWeight = 2.0
	codeWeight      = 0.2 // programs repeat their names
	pairWeight      = 0.5 // for two words of the query that also follow each other in the text
	synonymWeight   = 0.7
	prefixWeight    = 0.4
	stopWordWeight  = 0.15
	// recipeWeight and referenceWeight put a recipe before the rules that it uses, and these before their special cases.
	recipeWeight, referenceWeight = 1.2, 0.7
	// samePageWeight applies once for each better section of the same page, so that the first hits name several pages.
	samePageWeight = 0.6
	// saturation and lengthEffect are the parameters k1 and b of the ranking function BM25.
	saturation, lengthEffect = 1.6, 0.6
)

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

// searchHit is a section that a search has found.
type searchHit struct {
	section
	Before, Match, After string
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

// stemsFor returns the weight of each stem that matches a word of a query. The word matches its own stem, its synonyms, and
// longer words that begin with it.
func (x *searchIndex) stemsFor(term string) map[string]float64 {
	weights := map[string]float64{}
	for word, stem := range x.stems {
		if strings.HasPrefix(word, term) {
			weights[stem] = prefixWeight
		}
	}
	stem := stemOf(term)
	for _, synonym := range x.synonyms[stem] {
		weights[synonym] = synonymWeight
	}
	weights[stem] = 1
	return weights
}

// termsOf returns the first words of a query. It splits a name such as "logged-in" only if no section has that name, because
// the name would otherwise count several times.
func (x *searchIndex) termsOf(query string) (terms []string) {
	for _, word := range wordPattern.FindAllString(strings.ToLower(query), maxTerms) {
		if _, isKnown := x.stems[word]; isKnown {
			terms = append(terms, word)
		} else {
			terms = append(terms, words(word)...)
		}
	}
	return terms[:min(len(terms), maxTerms)]
}

// scoreKeywords returns the score of each section that has a keyword, and the weights of the stems that match. A section also
// gains from the keywords that stand elsewhere on its page.
func (x *searchIndex) scoreKeywords(keywords []string) (scores map[int]float64, matchingStems map[string]float64) {
	scores, matchingStems = map[int]float64{}, map[string]float64{}
	matchCounts, pageScores := map[int]float64{}, map[string]float64{}
	for _, keyword := range keywords {
		best, bestOfPages := map[int]float64{}, map[string]float64{}
		for stem, weight := range x.stemsFor(keyword) {
			matchingStems[stem] = max(matchingStems[stem], weight)
			for i, score := range x.scores[stem] {
				page := x.sections[i].pageName
				best[i], bestOfPages[page] = max(best[i], weight*score), max(bestOfPages[page], weight*score)
			}
		}
		for i, score := range best {
			scores[i] += score
			matchCounts[i]++
		}
		for page, score := range bestOfPages {
			pageScores[page] += score
		}
	}
	for i, count := range matchCounts {
		// Without the count, one word in a title would beat all words in a text.
		scores[i] = scores[i]*math.Sqrt(count) + pageScores[x.sections[i].pageName]
	}
	return scores, matchingStems
}

// search returns the best sections for a query. Words such as "how" and "the" affect only the order, unless the query has
// no others.
func (x *searchIndex) search(query string) (hits []searchHit) {
	terms := x.termsOf(query)
	keywords := slices.DeleteFunc(slices.Clone(terms), isStopWord)
	if len(keywords) == 0 {
		keywords = terms
	}
	scores, matchingStems := x.scoreKeywords(keywords)
	for n := 1; n < len(keywords); n++ {
		for i, score := range x.scorePair(keywords[n-1], keywords[n]) {
			scores[i] += pairWeight * score
		}
	}
	for _, term := range terms {
		if isStopWord(term) {
			stopWordScores := x.scores[stemOf(term)]
			for i := range scores {
				scores[i] += stopWordWeight * stopWordScores[i]
			}
		}
	}
	for _, i := range x.rank(scores) {
		hit := searchHit{section: x.sections[i]}
		hit.Before, hit.Match, hit.After = x.excerpt(strings.TrimSpace(hit.text+" "+hit.code), matchingStems)
		hits = append(hits, hit)
	}
	return hits
}

// rank returns the positions of up to maxHits sections, the best first. It changes the scores.
func (x *searchIndex) rank(scores map[int]float64) (order []int) {
	for i := range scores {
		order = append(order, i)
	}
	byScore := func(a, b int) int { return cmp.Or(cmp.Compare(scores[b], scores[a]), cmp.Compare(a, b)) }
	slices.SortFunc(order, byScore)
	betterSections := map[string]float64{} // by page
	for _, i := range order {
		page := x.sections[i].pageName
		scores[i] *= math.Pow(samePageWeight, betterSections[page])
		betterSections[page]++
		switch path.Dir(page) {
		case "recipes":
			scores[i] *= recipeWeight
		case "reference":
			scores[i] *= referenceWeight
		}
	}
	slices.SortFunc(order, byScore)
	return order[:min(len(order), maxHits)]
}

// excerpt returns the best match in the text, and the text around it. That is the word whose stem has the highest weight, and
// of such words the rarest. Without a match, after is the beginning of the text.
func (x *searchIndex) excerpt(text string, weights map[string]float64) (before, match, after string) {
	start, end, best := 0, 0, ""
	for _, at := range wordPattern.FindAllStringIndex(text, -1) {
		for _, word := range words(text[at[0]:at[1]]) {
			stem := x.stems[word]
			isRarer := len(x.scores[stem]) < len(x.scores[best])
			if weights[stem] > weights[best] || (weights[stem] == weights[best] && isRarer) {
				start, end, best = at[0], at[1], stem
			}
		}
	}
	return textBefore(text, start), text[start:end], textAfter(text, end)
}

// textBefore returns the text before position at, beginning with a whole word.
func textBefore(text string, at int) string {
	from := at - excerptLength
	if from <= 0 {
		return text[:at]
	}
	_, rest, _ := strings.Cut(text[from:at], " ")
	return "… " + rest
}

// textAfter returns the text after position at, ending with a whole word.
func textAfter(text string, at int) string {
	to := at + excerptLength
	if to >= len(text) {
		return text[at:]
	}
	return text[at:at+max(strings.LastIndexByte(text[at:to], ' '), 0)] + " …"
}
