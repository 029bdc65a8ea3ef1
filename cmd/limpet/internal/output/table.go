package output

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/text/width"

	"github.com/limpet-dev/limpet/internal/text/input"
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
	// MinLastColumn is the width below which the last column is never cut; 0 for the default.
	MinLastColumn int
}

// FormatTable returns a table with aligned columns and one line for each row. The header contains the names of the columns,
// separated by spaces. Marks before a name limit where the column appears:
//
//	+NAME   only in the format wide
//	?NAME   only if one of its cells isn't "-"
//	*NAME   like ?NAME, but in a pipe only in the format wide, because scripts count the columns
//	+*NAME  always in the format wide, and otherwise like *NAME
//	~NAME   not if the terminal is too narrow; the last of these columns is omitted first
func (s Style) FormatTable(header string, rows [][]string) string {
	marked := strings.Fields(header)
	names := make([]string, len(marked))
	var shown []int
	for i, name := range marked {
		names[i] = strings.TrimLeft(name, "+?*~")
		if s.showsColumn(strings.TrimSuffix(name, names[i]), i, rows) {
			shown = append(shown, i)
		}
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
	for k, column := range slices.Backward(slices.Clone(shown)) {
		if marked[column][0] == '~' && !s.fits(widths) {
			shown, widths = slices.Delete(shown, k, k+1), slices.Delete(widths, k, k+1)
			for i := range cells {
				cells[i] = slices.Delete(cells[i], k, k+1)
			}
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

// IsFitted reports whether tables are fitted to a terminal. Scripts never read such tables.
func (s Style) IsFitted() bool { return s.Width > 0 && !s.Wide }

func (s Style) showsColumn(marks string, column int, rows [][]string) bool {
	isUsed := func() bool { return slices.ContainsFunc(rows, func(row []string) bool { return row[column] != "-" }) }
	switch marks {
	case "+":
		return s.Wide
	case "?":
		return isUsed()
	case "*":
		return (s.Wide || s.IsFitted()) && isUsed()
	case "+*":
		return s.Wide || (s.IsFitted() && isUsed())
	}
	return true
}

// fits reports whether columns fit the terminal, with enough room for the start of the last one.
func (s Style) fits(widths []int) bool {
	const enough = 18
	return !s.IsFitted() || s.roomForLastColumn(widths) >= min(widths[len(widths)-1], enough)
}

func (s Style) roomForLastColumn(widths []int) int {
	room := s.Width
	for _, w := range widths[:len(widths)-1] {
		room -= w + columnGap
	}
	return room
}

// cutLastColumn cuts the last column to the remaining width of the terminal, but not in the format wide. This column
// has the longest texts, such as notes and reasons.
func (s Style) cutLastColumn(cells [][]string, widths []int) {
	last := len(widths) - 1
	if !s.IsFitted() || last < 0 {
		return
	}
	left := max(s.roomForLastColumn(widths), cmp.Or(s.MinLastColumn, minLastColumn))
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
