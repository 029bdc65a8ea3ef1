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
		if d := editDistance(typed, withoutSeparators(name)); d < best || d == best && nearest == "" {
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

// editDistance returns the Levenshtein distance: the number of bytes that must be added, removed or
// replaced to change a into b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			changed := diagonal
			if a[i] != b[j] {
				changed++
			}
			diagonal = row[j+1]
			row[j+1] = min(changed, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
