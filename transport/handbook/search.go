package handbook

import (
	"cmp"
	"math"
	"path"
	"slices"
	"strings"
)

const (
	maxHits = 20
	// maxTerms limits the number of words in a search. Further words are ignored.
	maxTerms = 24
)

// The weights of the ranking. A word of the query that matches with its own stem has the weight 1.
const (
	pairWeight     = 0.5 // for two words of the query that also follow each other in the text
	synonymWeight  = 0.7
	prefixWeight   = 0.4
	stopWordWeight = 0.15
	// recipeWeight and referenceWeight put a recipe before the rules that it uses, and these before their special cases.
	recipeWeight, referenceWeight = 1.2, 0.7
	// samePageWeight applies once for each better section of the same page, so that the first hits name several pages.
	samePageWeight = 0.6
)

// searchHit is a section that a search has found.
type searchHit struct {
	section
	Before, Match, After string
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
		case "classes/recipes":
			scores[i] *= recipeWeight
		case "reference":
			scores[i] *= referenceWeight
		}
	}
	slices.SortFunc(order, byScore)
	return order[:min(len(order), maxHits)]
}
