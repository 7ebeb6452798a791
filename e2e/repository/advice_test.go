package repository

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var (
	// twoLegs matches a setting with which both servers get each request. After "with" it is a condition, and no advice.
	twoLegs     = regexp.MustCompile("(with |as |\\| )?[`\\[]*(legs: 2|stateful: true)")
	bothExecute = regexp.MustCompile(`(?i)both servers (then )?execute (every|each)`)
	codeBlock   = regexp.MustCompile("(?s)```.*?```")
)

func advisesWithoutWarning(line string) bool {
	for _, match := range twoLegs.FindAllStringSubmatch(line, -1) {
		if isAdvice := match[1] == ""; isAdvice && !bothExecute.MatchString(line) {
			return true
		}
	}
	return false
}

// TestAdviceWarnsOfDoubledWrites finds messages and documents that advise two legs without their price. If the servers
// share a database, that advice makes each order count twice.
func TestAdviceWarnsOfDoubledWrites(t *testing.T) {
	t.Chdir(top)
	check := func(path, text string) {
		for line := range strings.Lines(text) {
			if advisesWithoutWarning(line) {
				t.Errorf("%s: say in the same line that both servers then execute every write: %s", path, line)
			}
		}
	}
	for path, text := range documents(t) {
		check(path, codeBlock.ReplaceAllString(text, ""))
	}
	parse(t, parser.SkipObjectResolution, func(path string, f *ast.File) {
		testsItsOwnOutput := strings.Contains(path, "/explain/")
		if strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "e2e/") || testsItsOwnOutput {
			return
		}
		ast.Inspect(f, func(node ast.Node) bool {
			text, isText := textOf(node)
			check(path, text)
			return !isText
		})
	})
}

// textOf returns the text of a string literal, or of a sum that contains one.
func textOf(node ast.Node) (text string, isText bool) {
	switch node := node.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(node.Value)
		return text, err == nil
	case *ast.BinaryExpr:
		left, leftIsText := textOf(node.X)
		right, rightIsText := textOf(node.Y)
		if node.Op == token.ADD {
			return left + right, leftIsText || rightIsText
		}
	}
	return "", false
}
