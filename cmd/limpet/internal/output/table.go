package output

import (
	"slices"
	"strings"
	"unicode"

	"golang.org/x/text/width"

	"github.com/limpet-dev/limpet/internal/input"
)

// maxCellLength is the maximum number of characters in a cell. The output formats for programs contain the full text.
const maxCellLength = 400

// minLastColumn is the minimum width of the last column if a table is cut to fit the terminal.
const minLastColumn = 24

const (
	columnGap = 2 // spaces between two columns
	ellipsis  = "..."
)

// Style controls how tables are printed.
type Style struct {
	Wide      bool // print all columns, including those that other formats omit
	NoHeaders bool
	Colour    bool
	Width     int // width of the terminal, to which the last column is cut; 0 for no limit
}

// FormatTable returns a table with aligned columns and one line for each row. The header contains the names of the columns,
// separated by spaces. If a name begins with "+", only the format wide has the column. If it begins with "?", the table
// has the column only if one of its cells isn't "-", in any format. If it begins with "+?", the format wide always has
// the column, and the other formats treat it like "?".
func (s Style) FormatTable(header string, rows [][]string) string {
	names := strings.Fields(header)
	var shown []int
	for i, name := range names {
		rest, isWide := strings.CutPrefix(name, "+")
		isOptional := rest[0] == '?'
		isUsed := isOptional && slices.ContainsFunc(rows, func(row []string) bool { return row[i] != "-" })
		if isUsed || isWide && s.Wide || !isWide && !isOptional {
			shown = append(shown, i)
		}
		names[i] = strings.TrimLeft(name, "+?")
	}
	if !s.NoHeaders {
		rows = append([][]string{names}, rows...)
	}
	widths := make([]int, len(shown))
	cells := make([][]string, len(rows))
	for i, row := range rows {
		for k, column := range shown {
			text := ""
			if column < len(row) {
				text = formatCell(row[column])
			}
			cells[i] = append(cells[i], text)
			widths[k] = max(widths[k], TextWidth(text))
		}
	}
	s.cutLastColumn(cells, widths)
	var b strings.Builder
	for i, row := range cells {
		for k, text := range row {
			pad := 0
			if k < len(row)-1 {
				pad = widths[k] - TextWidth(text) + columnGap
			}
			if s.Colour {
				text = colourCell(names[shown[k]], text, i == 0 && !s.NoHeaders)
			}
			b.WriteString(text)
			b.WriteString(strings.Repeat(" ", pad))
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// cutLastColumn cuts the last column to the remaining width of the terminal, but not in the format wide. This column
// has the longest texts, such as notes and reasons.
func (s Style) cutLastColumn(cells [][]string, widths []int) {
	last := len(widths) - 1
	if s.Wide || s.Width == 0 || last < 0 {
		return
	}
	left := s.Width
	for _, w := range widths[:last] {
		left -= w + columnGap
	}
	left = max(left, minLastColumn)
	for _, row := range cells {
		row[last] = Cut(row[last], left)
	}
}

// Cut shortens a text to the given number of terminal columns. Shortened texts end with "...".
func Cut(text string, maxColumns int) string {
	if TextWidth(text) <= maxColumns {
		return text
	}
	end, at := 0, 0
	for i, r := range text {
		if at += TextWidth(string(r)); at > maxColumns-len(ellipsis) {
			break
		}
		end = i + len(string(r))
	}
	return text[:end] + ellipsis
}

// formatCell returns text on a single line, without control characters, and with up to maxCellLength characters.
func formatCell(text string) string {
	text = input.Line(input.Cut(text, maxCellLength*4)) // a character has up to 4 bytes
	if runes := []rune(text); len(runes) > maxCellLength {
		return string(runes[:maxCellLength-len(ellipsis)]) + ellipsis
	}
	return text
}

// TextWidth returns the number of terminal columns that a text occupies.
func TextWidth(text string) int {
	n := 0
	for _, r := range text {
		kind := width.LookupRune(r).Kind()
		switch {
		case unicode.In(r, unicode.Mn, unicode.Me, unicode.Cf):
		case kind == width.EastAsianWide || kind == width.EastAsianFullwidth:
			n += 2
		default:
			n++
		}
	}
	return n
}
