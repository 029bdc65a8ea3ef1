package input

import "strings"

// Closest returns the name that is most similar to a misspelt one, for "did you mean" hints. A third
// of the letters can be wrong. Case, hyphens, underscores, dots and spaces are ignored. Closest
// returns "" if no name is similar enough.
func Closest(typed string, names []string) string {
	const lettersPerMistake = 3
	typed = withoutSeparators(typed)
	best, nearest := max(1, len(typed)/lettersPerMistake), ""
	for _, name := range names {
		d := editDistance(typed, withoutSeparators(name))
		if isFirstMatch := d == best && nearest == ""; d < best || isFirstMatch {
			best, nearest = d, name
		}
	}
	return nearest
}

// withoutSeparators returns the name in lower case, without separators.
func withoutSeparators(name string) string {
	return strings.Map(func(r rune) rune {
		if r == '-' || r == '_' || r == ' ' || r == '.' {
			return -1
		}
		return r
	}, strings.ToLower(name))
}

// editDistance returns the number of mistakes between a and b. A mistake is an added, removed or replaced byte, or a swap of
// two neighbouring bytes.
func editDistance(a, b string) int {
	older, previous, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		older, previous, row = previous, row, older
		row[0] = i + 1
		for j := range len(b) {
			changed := previous[j]
			if a[i] != b[j] {
				changed++
			}
			row[j+1] = min(changed, row[j]+1, previous[j+1]+1)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], older[j-1]+1)
			}
		}
	}
	return row[len(b)]
}
