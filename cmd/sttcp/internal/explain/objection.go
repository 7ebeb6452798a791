package explain

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// This file finds evidence that a client relies on a value, so that a mask for the value would be harmful.

// returnedHeaders are the HTTP headers whose values clients put into later requests (RFC 9110 and RFC 6265).
var returnedHeaders = []string{"etag", "last-modified", "location", "set-cookie"}

// objection returns what speaks against a mask for the field, or "".
func (f *field) objection(sent []sentRequest) string {
	if slices.ContainsFunc(f.places, place.isLength) {
		return "It differs as much as the length of what follows. If it is that length, a failover between both gives the " +
			"client a wrong length."
	}
	if evidence := f.findSentBack(sent); evidence != "" {
		return evidence
	}
	if slices.Contains(returnedHeaders, f.places[0].header()) {
		return "HTTP clients send the value of this header back."
	}
	return ""
}

// isLength reports whether the values are numbers that differ as much as the lengths of the later values in their exchange.
func (p place) isLength() bool {
	growth := 0
	for _, s := range p.in.spans {
		if s.begin[0] >= p.end[0] {
			growth += (s.end[1] - s.begin[1]) - (s.end[0] - s.begin[0])
		}
	}
	a, errA := strconv.Atoi(string(p.value(0)))
	b, errB := strconv.Atoi(string(p.value(1)))
	areNumbers := errA == nil && errB == nil
	followsGrowth := growth != 0 && b-a == growth
	return p.header() == "content-length" || areNumbers && followsGrowth
}

// sentRequest is a request in which values are searched.
type sentRequest struct {
	request
	origin *origin
}

// findSentBack returns evidence that a client has sent one of the field's values after receiving that value, or "".
func (f *field) findSentBack(sent []sentRequest) string {
	const maxPlaces = 16
	for _, p := range f.places[:min(len(f.places), maxPlaces)] {
		for _, form := range p.forms() {
			if r := p.findLater(sent, form.text); r != nil {
				at := bytes.Index(r.data, form.text)
				line := r.data[max(bytes.LastIndexByte(r.data[:at], '\n')+1, at-anchorBytes/4):]
				return fmt.Sprintf("A later request, which the backup got too, contains the primary's value%s: %s.", form.name, quote(line))
			}
		}
	}
	return ""
}

// form is a way in which a client can write a value.
type form struct {
	name string
	text []byte
}

// minUnique is the length from which a value does not occur by chance.
const minUnique = 6

func (p place) forms() []form {
	value := p.value(0)
	if len(value) < minUnique {
		return nil
	}
	forms := []form{
		{"", value},
		{", URL-encoded", []byte(url.QueryEscape(string(value)))},
		{", in hex", hex.AppendEncode(nil, value)},
		{", in hex", []byte(strings.ToUpper(hex.EncodeToString(value)))},
	}
	for _, encoding := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
		for skipped := range 3 { // within a longer text, a group of three bytes can begin at any of these
			groups := value[skipped:][:(len(value)-skipped)/3*3]
			forms = append(forms, form{", in base64", encoding.AppendEncode(nil, groups)})
		}
		if decoded, err := encoding.AppendDecode(nil, bytes.TrimRight(value, "=")); err == nil {
			forms = append(forms, form{", decoded", decoded})
		}
	}
	if decoded, err := hex.AppendDecode(nil, value); err == nil {
		forms = append(forms, form{", decoded", decoded})
	}
	return slices.DeleteFunc(forms, func(f form) bool { return len(f.text) < minUnique })
}

// findLater returns the first request after the place that contains a text, unless the client had sent that text before.
func (p place) findLater(sent []sentRequest, text []byte) (found *sentRequest) {
	for i, r := range sent {
		isOwn, isLater := r.origin == p.in.origin, r.record > p.in.request.record
		switch {
		case !bytes.Contains(r.data, text):
		case isOwn && !isLater:
			return nil
		case isLater && found == nil:
			found = &sent[i]
		}
	}
	return found
}
