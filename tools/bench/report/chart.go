package report

import (
	"fmt"
	"html"
	"strings"
)

// These sizes are in pixels.
const (
	chartWidth  = 720
	chartMargin = 16
	chartHead   = 44
	chartRow    = 62
	barsLeft    = 56
	barMax      = 540
)

// chartFormat has a background of its own, so that it is legible even if the page's theme is not the one that the browser prefers.
const chartFormat = `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" role="img">
<title>rusd relative to etcd</title>
<style>
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.head { font-size: 15px; font-weight: 600 }
.note { font-size: 12px; fill: #59636e }
.card { fill: #ffffff }
.etcd { fill: #8c959f }
.rusd { fill: #2f81f7 }
.loss { fill: #db6d28 }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 }
.note { fill: #9198a1 }
.card { fill: #0d1117 }
}
</style>
<rect class="card" width="%[1]d" height="%[2]d" rx="6"/>
<text class="head" x="%[3]d" y="26">Cost relative to etcd %[4]s: shorter is better</text>
%[5]s</svg>
`

// drawChart returns an SVG image with a pair of bars for each ratio. All bars have the same scale, and begin at zero.
func drawChart(shown []comparison) string {
	longest := 1.0
	for _, c := range shown {
		longest = max(longest, c.cost())
	}
	var rows strings.Builder
	bar := func(y int, server, class string, value float64, label string) {
		width := int(value/longest*barMax + 0.5)
		fmt.Fprintf(&rows, `<text class="note" x="%d" y="%d">%s</text>`, chartMargin, y+10, server)
		fmt.Fprintf(&rows, `<rect class="%s" x="%d" y="%d" width="%d" height="12"/>`, class, barsLeft, y, width)
		fmt.Fprintf(&rows, `<text x="%d" y="%d">%s</text>`+"\n", barsLeft+width+6, y+11, label)
	}
	for i, c := range shown {
		y := chartHead + i*chartRow
		title := html.EscapeString(c.title)
		if c.metric.Higher {
			title += fmt.Sprintf(` <tspan class="note">(%s, drawn as time per request)</tspan>`, ratio(c.ratio.Median))
		}
		fmt.Fprintf(&rows, `<text x="%d" y="%d">%s</text>`+"\n", chartMargin, y+12, title)
		class, label := "rusd", ratio(c.cost())
		if c.isLoss() {
			class, label = "loss", label+", loss"
		}
		bar(y+20, "etcd", "etcd", 1, "1x")
		bar(y+36, "rusd", class, c.cost(), label)
	}
	return fmt.Sprintf(chartFormat, chartWidth, chartHead+len(shown)*chartRow, chartMargin, html.EscapeString(shown[0].workload.Etcd), rows.String())
}

// cost is the ratio in the direction in which less is better.
func (c comparison) cost() float64 {
	if c.metric.Higher {
		return 1 / max(c.ratio.Median, 0.001) // a rate of zero still needs a bar
	}
	return c.ratio.Median
}
