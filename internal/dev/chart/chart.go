// Package chart draws charts as SVG images, for the reports of the benchmarks and the fault lab.
package chart

import (
	"cmp"
	"fmt"
	"html"
	"math"
	"strconv"
	"strings"
)

// Chart shows lines over an x axis. Both axes start at zero. A chart with Rows is a timeline: the rows stand below the
// x axis and share it with the lines.
type Chart struct {
	Title  string
	XLabel string
	// Categories are labels for the x values 0, 1, 2 and so on. Without categories, the x axis shows numbers.
	Categories []string
	Lines      []Line
	Rows       []Row
	Marks      []Mark
}

// Line is one line of a chart.
type Line struct {
	Name string
	X, Y []float64
	// Dots draws only the points, without a line between them.
	Dots bool
}

// Add appends a point to the line.
func (l *Line) Add(x, y float64) { l.X, l.Y = append(l.X, x), append(l.Y, y) }

// Row is one row of a timeline. Adjacent rows with the same Group share a heading.
type Row struct {
	Group, Name string
	Bars        []Bar
}

// Bar is a period in a row.
type Bar struct {
	From, To float64
	// Style is the CSS class of the bar. The page that contains the image must define its color.
	Style   string
	Tooltip string
	// Thin bars are drawn on top of the other bars of their row, which stay visible above and below them.
	Thin bool
}

// Mark is a vertical line through the whole chart.
type Mark struct {
	X float64
	// Style is the CSS class of the line. The page that contains the image must define its color.
	Style          string
	Label, Tooltip string
}

// Sizes in pixels. The plot is the part of a chart with the title, the lines and the axes.
const (
	plotHeight                    = 280.0
	topMargin, bottomMargin       = 56.0, 44.0
	rightMargin                   = 20.0
	rowHeight, headingHeight      = 18.0, 20.0
	legendSpacing, characterWidth = 18.0, 6.6
)

// yTicks is the maximum number of steps on the y axis.
const yTicks = 5

// css contains the styles of the charts, with colors for light and dark pages.
const css = `
text { font: 12px system-ui, sans-serif; fill: #1f2328 }
.title { font-weight: 600; font-size: 14px }
.grid { stroke: #d0d7de; stroke-width: 1 }
.s0 { stroke: #0969da; fill: #0969da } .s1 { stroke: #bc4c00; fill: #bc4c00 }
.s2 { stroke: #1a7f37; fill: #1a7f37 } .s3 { stroke: #8250df; fill: #8250df }
polyline { fill: none !important; stroke-width: 2 }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .grid { stroke: #3d444d }
.s0 { stroke: #4493f8; fill: #4493f8 } .s1 { stroke: #f0883e; fill: #f0883e }
.s2 { stroke: #3fb950; fill: #3fb950 } .s3 { stroke: #ab7df8; fill: #ab7df8 }
}
`

// SVG returns an SVG image of the charts, one below the other.
func SVG(charts ...Chart) string {
	var body strings.Builder
	var width, height float64
	for _, c := range charts {
		d := newDrawing(&body, c)
		fmt.Fprintf(&body, "<g transform=\"translate(0 %s)\">\n", pixels(height))
		d.draw()
		body.WriteString("</g>\n")
		width, height = max(width, d.width), height+d.height
	}
	const start = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]s %[2]s" width="%[1]s" height="%[2]s" role="img">`
	return fmt.Sprintf(start+"\n<style>%[3]s</style>\n%[4]s</svg>\n", pixels(width), pixels(height), css, body.String())
}

// drawing contains the sizes and scales of a chart, and writes its elements to out.
type drawing struct {
	Chart

	out                       *strings.Builder
	width, height, leftMargin float64
	// maxX and maxY are the values at the ends of the axes. stepX and stepY are the distances between their ticks.
	maxX, maxY, stepX, stepY float64
}

func newDrawing(out *strings.Builder, c Chart) *drawing {
	// The maxima are not 0, because the scales divide by them.
	d := &drawing{Chart: c, out: out, width: 720, height: plotHeight, leftMargin: 70, maxX: 1e-9, maxY: 1e-9}
	xTicks := 5.0
	if len(c.Rows) > 0 {
		// A timeline needs room for the names of its rows, and for short bars.
		d.width, d.leftMargin, xTicks = 1190, 170, 16
	}
	for _, l := range c.Lines {
		for i := range l.Y {
			d.maxX, d.maxY = max(d.maxX, l.X[i]), max(d.maxY, l.Y[i])
		}
	}
	for i, r := range c.Rows {
		d.height += rowHeight
		if d.startsGroup(i) {
			d.height += headingHeight
		}
		for _, b := range r.Bars {
			d.maxX = max(d.maxX, b.To)
		}
	}
	for _, m := range c.Marks {
		d.maxX = max(d.maxX, m.X)
	}
	d.stepX, d.stepY = tickStep(d.maxX, xTicks), tickStep(d.maxY, yTicks)
	d.maxY = max(math.Ceil(d.maxY/d.stepY), 1) * d.stepY
	return d
}

// x converts a value of the x axis to pixels.
func (d *drawing) x(v float64) float64 {
	share := v / d.maxX
	if len(d.Categories) > 0 {
		share = (v + 0.5) / float64(len(d.Categories))
	}
	return d.leftMargin + share*(d.width-d.leftMargin-rightMargin)
}

// y converts a value of the y axis to pixels.
func (d *drawing) y(v float64) float64 {
	return plotHeight - bottomMargin - v/d.maxY*(plotHeight-topMargin-bottomMargin)
}

func (d *drawing) draw() {
	d.text("title", "start", d.leftMargin, topMargin-36, d.Title)
	d.text("", "middle", (d.leftMargin+d.width-rightMargin)/2, plotHeight-8, d.XLabel)
	d.drawAxes()
	legendX := d.leftMargin
	for i, l := range d.Lines {
		style := "s" + strconv.Itoa(i%4)
		d.rect(style, legendX, topMargin-24, 10, 10, "")
		d.text("", "start", legendX+legendSpacing-4, topMargin-15, l.Name)
		legendX += 2*legendSpacing + characterWidth*float64(len(l.Name))
		d.drawLine(l, style)
	}
	d.drawRows()
	for _, m := range d.Marks {
		d.line(m.Style, d.x(m.X), d.x(m.X), topMargin, d.height, cmp.Or(m.Tooltip, m.Label))
		if m.Label != "" {
			d.text("", "end", d.x(m.X), topMargin-4, m.Label)
		}
	}
}

func (d *drawing) drawAxes() {
	// Without the tolerance, a rounding error could drop the last tick.
	const tolerance = 1.0001
	for v := 0.0; v <= d.maxY*tolerance; v += d.stepY {
		d.line("grid", d.leftMargin, d.width-rightMargin, d.y(v), d.y(v), "")
		d.text("", "end", d.leftMargin-8, d.y(v)+4, ShortNumber(v))
	}
	const labelY = plotHeight - bottomMargin + 18
	for i, name := range d.Categories {
		d.text("", "middle", d.x(float64(i)), labelY, name)
	}
	if len(d.Categories) > 0 {
		return
	}
	for v := 0.0; v <= d.maxX*tolerance; v += d.stepX {
		d.text("", "middle", d.x(v), labelY, ShortNumber(v))
		if len(d.Rows) > 0 {
			d.line("grid", d.x(v), d.x(v), topMargin, d.y(0), "")
			d.line("grid", d.x(v), d.x(v), plotHeight, d.height, "")
		}
	}
}

func (d *drawing) drawLine(l Line, style string) {
	if !l.Dots {
		var points []string
		for i := range l.Y {
			points = append(points, pixels(d.x(l.X[i]))+","+pixels(d.y(l.Y[i])))
		}
		fmt.Fprintf(d.out, `<polyline class="%s" points="%s"/>`+"\n", style, strings.Join(points, " "))
	}
	const maxDotsOnLine = 60
	if !l.Dots && len(l.Y) > maxDotsOnLine {
		return
	}
	for i := range l.Y {
		fmt.Fprintf(d.out, `<circle class="%s" cx="%s" cy="%s" r="3"/>`+"\n", style, pixels(d.x(l.X[i])), pixels(d.y(l.Y[i])))
	}
}

// startsGroup reports whether the row with index i needs a heading.
func (d *drawing) startsGroup(i int) bool { return i == 0 || d.Rows[i].Group != d.Rows[i-1].Group }

func (d *drawing) drawRows() {
	top := plotHeight
	for i, r := range d.Rows {
		if d.startsGroup(i) {
			top += headingHeight
			d.text("title", "start", 0, top-4, r.Group)
		}
		d.text("", "start", 8, top+12, r.Name)
		for _, b := range r.Bars {
			if !b.Thin {
				d.drawBar(b, top+2, rowHeight-5)
			}
		}
		for _, b := range r.Bars {
			if b.Thin {
				d.drawBar(b, top+5, rowHeight-11)
			}
		}
		top += rowHeight
	}
}

func (d *drawing) drawBar(b Bar, y, height float64) {
	const minWidth = 2
	d.rect(b.Style, d.x(b.From), y, max(minWidth, d.x(b.To)-d.x(b.From)), height, b.Tooltip)
}

func (d *drawing) text(style, anchor string, x, y float64, text string) {
	if style != "" {
		style = ` class="` + style + `"`
	}
	fmt.Fprintf(d.out, `<text%s text-anchor="%s" x="%s" y="%s">%s</text>`+"\n",
		style, anchor, pixels(x), pixels(y), html.EscapeString(text))
}

func (d *drawing) line(style string, x1, x2, y1, y2 float64, tooltip string) {
	fmt.Fprintf(d.out, `<line class="%s" x1="%s" x2="%s" y1="%s" y2="%s"%s`+"\n",
		style, pixels(x1), pixels(x2), pixels(y1), pixels(y2), elementEnd("line", tooltip))
}

func (d *drawing) rect(style string, x, y, width, height float64, tooltip string) {
	fmt.Fprintf(d.out, `<rect class="%s" x="%s" y="%s" width="%s" height="%s"%s`+"\n",
		style, pixels(x), pixels(y), pixels(width), pixels(height), elementEnd("rect", tooltip))
}

// elementEnd returns the text after the attributes of an element. tooltip can be empty.
func elementEnd(element, tooltip string) string {
	if tooltip == "" {
		return "/>"
	}
	return "><title>" + html.EscapeString(tooltip) + "</title></" + element + ">"
}

// tickStep returns a round distance between ticks, so that an axis up to highest has at most the given number of steps.
func tickStep(highest, steps float64) float64 {
	raw := highest / steps
	unit := math.Pow(10, math.Floor(math.Log10(raw)))
	for _, m := range []float64{1, 2, 5} {
		if m*unit >= raw {
			return m * unit
		}
	}
	return 10 * unit
}

// pixels formats a coordinate or a length with up to one decimal.
func pixels(v float64) string { return strconv.FormatFloat(math.Round(v*10)/10, 'f', -1, 64) }

// ShortNumber formats a number for an axis or a table, for example as "10 k".
func ShortNumber(v float64) string {
	const thousand, million = 1e3, 1e6
	digits := func(v float64) string { return strconv.FormatFloat(v, 'g', 3, 64) }
	switch a := math.Abs(v); {
	case a >= million:
		return digits(v/million) + " M"
	case a >= 10*thousand:
		return digits(v/thousand) + " k"
	case a >= thousand:
		return strconv.FormatFloat(v, 'f', 0, 64)
	default:
		return digits(math.Round(v*1e6) / 1e6)
	}
}
