package chart

import (
	"encoding/xml"
	"strings"
	"testing"
)

func TestAxisSteps(t *testing.T) {
	for most, want := range map[float64]float64{1: 0.2, 9: 2, 100: 20, 8000: 2000, 0.04: 0.01, 12: 5} {
		if got := tickStep(most, 5); got < 0.999*want || got > 1.001*want {
			t.Errorf("step for %v is %v, want %v", most, got, want)
		}
	}
}

func TestShortNumber(t *testing.T) {
	for v, want := range map[float64]string{0.2: "0.2", 64: "64", 1000: "1000", 10_000: "10 k", 1_000_000: "1 M", 2_500_000: "2.5 M"} {
		if got := ShortNumber(v); got != want {
			t.Errorf("ShortNumber(%v) is %q, want %q", v, got, want)
		}
	}
}

func TestTimelineFitsIntoImage(t *testing.T) {
	// The last bar ends after the last point of the line.
	text := SVG(Chart{
		Lines: []Line{{Name: "runs", X: []float64{0, 5}, Y: []float64{1, 3}}},
		Rows: []Row{
			{Group: "nodes", Name: "<a>", Bars: []Bar{{From: 0, To: 4, Style: "up"}}},
			{Group: "faults", Name: "b", Bars: []Bar{{From: 2, To: 10, Style: "fault", Tooltip: "<killed>"}}},
		},
	})
	var image struct {
		Width  float64 `xml:"width,attr"`
		Height float64 `xml:"height,attr"`
		Rects  []struct {
			X       float64 `xml:"x,attr"`
			Y       float64 `xml:"y,attr"`
			Width   float64 `xml:"width,attr"`
			Height  float64 `xml:"height,attr"`
			Tooltip string  `xml:"title"`
		} `xml:"g>rect"`
	}
	if err := xml.Unmarshal([]byte(text), &image); err != nil || len(image.Rects) != 3 {
		t.Fatalf("got %d rectangles and the error %v, want one for the legend and two bars", len(image.Rects), err)
	}
	last := image.Rects[2]
	if last.X+last.Width != image.Width-rightMargin || last.Y+last.Height > image.Height || last.Tooltip != "<killed>" {
		t.Errorf("the last bar is %+v in an image of %v x %v", last, image.Width, image.Height)
	}
}

// SVG paints later elements over earlier ones.
func TestThinBarIsNotHidden(t *testing.T) {
	text := SVG(Chart{Rows: []Row{{Bars: []Bar{{From: 1, To: 2, Style: "thin", Thin: true}, {To: 3, Style: "thick"}}}}})
	if thick := strings.Index(text, `class="thick"`); thick < 0 || strings.Index(text, `class="thin"`) < thick {
		t.Errorf("the thin bar does not follow the thick one:\n%s", text)
	}
}
