package results

import (
	"fmt"
	"html"
	"slices"
	"strings"
)

// The layout, in pixels. Each label is above its bar, so that the chart is narrow enough for a phone.
const (
	chartWidth, margin   = 520, 20
	longestBar           = 416
	barHeight, rowHeight = 14, 40
	taskHeight           = 32
)

// A chart has its own background, because an <img> cannot detect whether the page is light or dark.
const (
	background, border     = "#f6f8fa", "#d0d7de"
	textColor, footerColor = "#1f2328", "#59636e"
	oursColor, othersColor = "#0969da", "#8c959f"
)

// drawChart returns the part's chart as SVG. Bars are linear and start at zero.
func drawChart(p Part) string {
	var body strings.Builder
	text := func(x float64, y int, attributes, content string) {
		fmt.Fprintf(&body, "  <text x=\"%.0f\" y=\"%d\"%s>%s</text>\n", x, y, attributes, html.EscapeString(content))
	}
	y := margin + 14
	text(margin, y, ` font-size="17" font-weight="bold"`, p.Chart.Title)
	for _, c := range p.Chart.Comparisons {
		y += taskHeight
		text(margin, y, ` font-weight="bold"`, c.Task)
		scale := longestBar / slices.MaxFunc(c.bars(), byDuration).Millis
		for i, b := range c.bars() {
			color := othersColor
			if i < len(c.Ours) {
				color = oursColor
			}
			y += rowHeight
			width := max(b.Millis*scale, 1)
			text(margin, y-barHeight-2, "", b.Label)
			fmt.Fprintf(&body, "  <rect x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"%d\" fill=%q/>\n", margin, y-barHeight+3, width, barHeight, color)
			text(margin+width+8, y, "", b.duration())
		}
	}
	y += taskHeight
	text(margin, y, ` font-size="12" fill="`+footerColor+`"`, "Shorter is better. Blue bars are Node Mounts.")
	height := y + margin - 4
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]d %[2]d" width="%[1]d" height="%[2]d" role="img" font-family="Helvetica, Arial, sans-serif" font-size="14" fill=%[3]q>
  <title>%[4]s</title>
  <rect x="0.5" y="0.5" width="%[5]d" height="%[6]d" rx="8" fill=%[7]q stroke=%[8]q/>
%[9]s</svg>
`, chartWidth, height, textColor, html.EscapeString(p.Chart.Title), chartWidth-1, height-1, background, border, body.String())
}
