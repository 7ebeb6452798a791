package explain

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
)

const (
	minWidth, maxWidth = 80, 200
	proseWidth         = 100
	maxRows            = 24 // of the responses in one exchange
	maxRequestRows     = 6
	contextRows        = 1 // equal rows that stay beside a marked one
)

// The marks below the bytes of a response.
const (
	markEqual   = ' '
	markDiffers = '^'
	markMasked  = '~'
)

var colors = map[byte]string{markDiffers: "\x1b[1;31m", markMasked: "\x1b[36m"}

// printer writes to a terminal. It keeps the first error.
type printer struct {
	Options
	out io.Writer
	err error
}

func (p *printer) line(format string, args ...any) {
	if p.err == nil {
		_, p.err = fmt.Fprintln(p.out, strings.TrimRight(fmt.Sprintf(format, args...), " "))
	}
}

// prose prints wrapped text. The first line begins with lead, and the others are indented as much.
func (p *printer) prose(lead, format string, args ...any) {
	p.wrap(lead, strings.Repeat(" ", len(lead)), fmt.Sprintf(format, args...))
}

// paragraph prints wrapped text after an empty line.
func (p *printer) paragraph(text string) {
	p.line("")
	p.wrap("", "", text)
}

// wrap prints text in lines that are short enough to read.
func (p *printer) wrap(lead, indent, text string) {
	p.line("%s", Wrap(lead, indent, text, min(p.Width, proseWidth)))
}

// Wrap breaks text into lines of at most width columns, but never splits a word. The first line begins with lead, and the other
// lines with indent.
func Wrap(lead, indent, text string, width int) string {
	var lines []string
	line := lead
	for w := range strings.SplitSeq(text, " ") {
		if len(line) > len(lead) && len(line)+len(w) > width {
			lines = append(lines, strings.TrimRight(line, " "))
			line = indent
		}
		line += w + " "
	}
	lines = append(lines, strings.TrimRight(line, " "))
	return strings.Join(lines, "\n")
}

// escape returns printable ASCII for any bytes.
func escape(data ...byte) string {
	var out strings.Builder
	for _, b := range data {
		if i := strings.IndexByte("\r\n\t\\", b); i >= 0 {
			out.WriteString(`\` + `rnt\`[i:i+1])
		} else if isPrintable(b) {
			out.WriteByte(b)
		} else {
			fmt.Fprintf(&out, `\x%02x`, b)
		}
	}
	return out.String()
}

// quote returns the escaped beginning of data in quotes.
func quote(data []byte) string {
	const limit = 44
	return `"` + shorten(escape(data[:min(len(data), limit+1)]...), limit) + `"`
}

func shorten(text string, limit int) string {
	if len(text) > limit {
		return text[:limit-3] + "..."
	}
	return text
}

func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// server returns the printable name of a server.
func (o *origin) server(side int) string { return escape([]byte(o.servers[side])...) }

// column lays out the bytes of one sender.
type column struct {
	data  []byte
	marks []byte // one for each byte
	width int
	isHex bool
}

// cell is the part of a column in one row.
type cell struct{ begin, end int }

func newColumn(data []byte, width int, isHex bool) column {
	return column{data, bytes.Repeat([]byte{markEqual}, len(data)), width, isHex}
}

// isHex reports whether data are shown in hex. The head of an HTTP message counts more than its body.
func (p *printer) isHex(data []byte) bool {
	const sample = 128
	return p.Format == Hex || p.Format == Auto && !isText(data[:min(len(data), sample)])
}

// bytesPerRow returns how many bytes a row in hex has: each takes four columns, after an offset.
func (c column) bytesPerRow() int { return min((c.width-len("0000 "))/4/8*8, 16) }

// cells cuts some bytes into rows.
func (c column) cells(begin, end int) (cells []cell) {
	for begin < end {
		next := min(begin+c.bytesPerRow(), end)
		if !c.isHex {
			next = c.endOfRow(begin, end)
		}
		cells = append(cells, cell{begin, next})
		begin = next
	}
	return cells
}

func (c column) endOfRow(begin, end int) int {
	used := 0
	for i := begin; i < end; i++ {
		used += len(escape(c.data[i]))
		if used > c.width {
			return i
		}
		if c.data[i] == '\n' {
			return i + 1
		}
	}
	return end
}

func (c column) isMarked(at cell) bool { return len(bytes.TrimSpace(c.marks[at.begin:at.end])) > 0 }

// render returns the text of a cell and the marks below it. Both fill the column.
func (c column) render(at cell, color bool) (text, marks string) {
	write := func(s string, mark byte) {
		marks += strings.Repeat(string(mark), len(s))
		if color && mark != markEqual {
			s = colors[mark] + s + "\x1b[m"
		}
		text += s
	}
	if c.isHex && at.begin < at.end {
		write(fmt.Sprintf("%04x ", uint16(at.begin)), markEqual)
		for i := at.begin; i < at.end; i++ {
			write(fmt.Sprintf("%02x", c.data[i]), c.marks[i])
			write(" ", markEqual)
		}
		write(strings.Repeat("   ", c.bytesPerRow()-(at.end-at.begin)), markEqual)
	}
	for i := at.begin; i < at.end; i++ {
		if c.isHex && !isPrintable(c.data[i]) {
			write(".", c.marks[i])
		} else if c.isHex {
			write(string(c.data[i]), c.marks[i])
		} else {
			write(escape(c.data[i]), c.marks[i])
		}
	}
	write(strings.Repeat(" ", c.width-len(marks)), markEqual)
	return text, marks
}

// exchange prints a request, and both responses side by side.
func (p *printer) exchange(e *exchange, verdict string) {
	p.prose("== ", "%s, exchange %d: %s", escape([]byte(e.origin.client)...), e.number, verdict)
	p.request(e)
	width := (p.Width - len(" | ")) / 2
	isHex := p.isHex(e.answer(0)) || p.isHex(e.answer(1))
	var columns [2]column
	var titles [2]string
	for side, role := range []string{"primary", "backup"} {
		columns[side] = newColumn(e.answer(side), width, isHex)
		titles[side] = shorten(fmt.Sprintf("%s %s, %s", role, e.origin.server(side), count(len(e.answer(side)), "byte")), width)
		for _, s := range e.spans {
			for i := s.begin[side]; i < s.end[side]; i++ {
				columns[side].marks[i-e.from] = s.mark()
			}
		}
	}
	p.line("%-*s | %s", width, titles[0], titles[1])
	p.line("%s-+-%[1]s", strings.Repeat("-", width))
	p.rows(columns, alignRows(e, columns))
	for side := range columns {
		if e.aborted[side] {
			p.prose("", "%s has closed the connection.", e.origin.server(side))
		}
		if e.unknown[side] > 0 {
			p.prose("", "%s has sent %s more. Those of %s are not known.",
				e.origin.server(side), count(e.unknown[side], "byte"), e.origin.server(1-side))
		}
	}
	p.line("")
}

func (s span) mark() byte {
	if s.covered {
		return markMasked
	}
	return markDiffers
}

func (p *printer) request(e *exchange) {
	if e.offset > 0 {
		p.line("> (the response continues after %s)", count(e.offset, "byte"))
		return
	}
	if e.request.length == 0 {
		p.line("> (no new request)")
	}
	c := newColumn(e.request.data, p.Width-len("> "), p.isHex(e.request.data))
	cells, shown := c.cells(0, len(c.data)), 0
	for _, at := range cells[:min(len(cells), maxRequestRows)] {
		text, _ := c.render(at, false)
		p.line("> %s", text)
		shown = at.end
	}
	if shown < e.request.length {
		p.line("> (%s more)", count(e.request.length-shown, "byte"))
	}
}

// alignRows pairs the cells of both columns. A line that follows equal bytes begins in the same row of both.
func alignRows(e *exchange, columns [2]column) (rows [][2]cell) {
	var begin [2]int
	endBlock := func(end [2]int) {
		end = advance(end, -e.from)
		cells := [2][]cell{columns[0].cells(begin[0], end[0]), columns[1].cells(begin[1], end[1])}
		block := make([][2]cell, max(len(cells[0]), len(cells[1])))
		for side := range cells {
			for i, at := range cells[side] {
				block[i][side] = at
			}
		}
		rows = append(rows, block...)
		begin = end
	}
	for i, s := range e.spans {
		equalEnd := len(e.text[0])
		if i+1 < len(e.spans) {
			equalEnd = e.spans[i+1].begin[0]
		}
		endsLine := func(side int) bool { return s.end[side] > e.from && e.text[side][s.end[side]-1] == '\n' }
		switch n := bytes.IndexByte(e.text[0][s.end[0]:equalEnd], '\n'); {
		case columns[0].isHex:
		case endsLine(0) && endsLine(1):
			endBlock(s.end)
		case n >= 0:
			endBlock(advance(s.end, n+1))
		}
	}
	endBlock(e.ends())
	return rows
}

// rows prints the first row, and the marked ones with their neighbours.
func (p *printer) rows(columns [2]column, rows [][2]cell) {
	isMarked := func(row [2]cell) bool { return columns[0].isMarked(row[0]) || columns[1].isMarked(row[1]) }
	isWanted := func(i int) bool {
		near := rows[max(0, i-contextRows):min(len(rows), i+contextRows+1)]
		return i == 0 || len(rows) <= maxRequestRows || slices.ContainsFunc(near, isMarked)
	}
	printed, omitted := 0, 0
	endOmission := func() {
		if omitted > 0 {
			p.line("  (%s)", count(omitted, "equal row"))
		}
		omitted = 0
	}
	for i, row := range rows {
		// A single row is as short as the note that it was omitted.
		isSingle := omitted == 0 && (i+1 == len(rows) || isWanted(i+1))
		if !isWanted(i) && !isSingle {
			omitted++
			continue
		}
		endOmission()
		if printed++; printed > maxRows {
			p.line("  (%s more)", count(len(rows)-i, "row"))
			return
		}
		left, leftMarks := columns[0].render(row[0], p.Color)
		right, rightMarks := columns[1].render(row[1], p.Color)
		p.line("%s | %s", left, right)
		if isMarked(row) {
			p.line("%s | %s", leftMarks, rightMarks)
		}
	}
	endOmission()
}
