package handbook

import "strings"

// excerptLength is the length of the text on each side of the found word in an excerpt, in bytes.
const excerptLength = 120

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
