package health

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"unicode/utf8"

	"sttcp/configs"
)

// maxResponse is the maximum number of bytes of a response that a check reads.
const maxResponse = 16 << 10

// errWrongResponse is wrapped by the error of a check that the server's program answered, but not as expected.
var errWrongResponse = errors.New("wrong response")

// sendAndExpect sends the configured request and reads the response. It returns the text captured by the groups of Expect.
func sendAndExpect(conn io.ReadWriter, cfg Config) (captured string, err error) {
	request, read := cfg.Send, readExpected
	if cfg.HTTP != nil {
		request = httpRequest(cfg.HTTP)
		read = readResponse
	}
	if _, err := io.WriteString(conn, request); err != nil {
		return "", fmt.Errorf("send: %w", err)
	}
	response := &io.LimitedReader{R: conn, N: maxResponse}
	captured, err = read(response, cfg)
	if hasAnswered := response.N < maxResponse; err != nil && hasAnswered {
		return "", fmt.Errorf("%w: %w", errWrongResponse, err)
	}
	return captured, err
}

// readExpected reads until the response matches cfg.Expect. It reads nothing if Expect is nil.
func readExpected(response io.Reader, cfg Config) (captured string, err error) {
	if cfg.Expect == nil {
		return "", nil
	}
	got := make([]byte, 0, maxResponse)
	for len(got) < maxResponse {
		n, err := response.Read(got[len(got):maxResponse])
		got = got[:len(got)+n]
		if captured, matches := match(cfg.Expect, got); matches {
			return captured, nil
		}
		if err != nil && len(got) < maxResponse {
			return "", &ResponseError{fmt.Sprintf("expect: no match in %d bytes: %s", len(got), describe(err)), string(got), err}
		}
	}
	return "", &ResponseError{fmt.Sprintf("expect: no match in the first %d bytes", len(got)), string(got), nil}
}

// match matches bytes as ISO 8859-1 characters. Package regexp reads UTF-8, in which \x80 would be two bytes.
func match(expect *regexp.Regexp, response []byte) (captured string, matches bool) {
	text := make([]byte, 0, len(response))
	for _, b := range response {
		text = utf8.AppendRune(text, rune(b))
	}
	groups := expect.FindStringSubmatch(string(text))
	if groups == nil {
		return "", false
	}
	return strings.Join(groups[1:], " "), true
}

// httpRequest returns the request of an HTTP check. HTTP/1.1 needs a host (RFC 9112, 3.2).
func httpRequest(c *configs.HTTPCheck) string {
	if c.Host == "" {
		return fmt.Sprintf("%s %s HTTP/1.0\r\n\r\n", c.Method, c.Path)
	}
	return fmt.Sprintf("%s %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", c.Method, c.Path, c.Host)
}

// readResponse checks the status of an HTTP response, and then its body as readExpected does. It skips interim responses.
func readResponse(from io.Reader, cfg Config) (captured string, err error) {
	buffered := bufio.NewReader(from)
	for {
		// The body is not closed, because that would read the rest of it. The caller closes the connection.
		response, err := http.ReadResponse(buffered, &http.Request{Method: cfg.HTTP.Method})
		switch {
		case err != nil:
			return "", &ResponseError{"read HTTP response: " + describe(err), err.Error(), err}
		case cfg.HTTP.Status.Contains(response.StatusCode):
			return readExpected(response.Body, cfg)
		case response.StatusCode >= http.StatusOK:
			return "", fmt.Errorf("HTTP status %d, expected %s", response.StatusCode, cfg.HTTP.Status)
		}
	}
}

// ResponseError describes what is wrong with a response. Its text never quotes the response, which might echo the check's password.
type ResponseError struct {
	problem string
	Quoted  string // the response, or an error that quotes it; only `sttcp doctor` shows it
	cause   error
}

func (e *ResponseError) Error() string { return e.problem }
func (e *ResponseError) Unwrap() error { return e.cause }

// describe returns the text of a connection error. Any other error comes from package http, which quotes the input that it
// cannot parse, so its text is withheld.
func describe(err error) string {
	if failed, isOfConnection := errors.AsType[*net.OpError](err); isOfConnection {
		return failed.Error()
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return io.EOF.Error()
	}
	return "it is malformed"
}
