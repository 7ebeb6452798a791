// Package codec serializes the state of protocol parsers. A single "transcode" function lists the fields for both encoding
// and decoding, so the two cannot disagree.
//
// Fields are identified by position, so each change needs a new version of the encoding. Decode ignores bytes after the last field.
package codec

import (
	"bytes"
	"encoding/binary"
	"errors"
)

// maxInt limits what Int reads, so that sums of such numbers cannot overflow.
const maxInt = 1 << 60

// Codec encodes the variables passed to it, or decodes into them. After malformed input, it decodes only zeros.
type Codec struct {
	data      []byte // what has been written, or is still to be read
	reads     bool
	malformed bool
}

// Encode returns the encoding of the variables that transcode lists.
func Encode(transcode func(*Codec)) []byte {
	var c Codec
	transcode(&c)
	return c.data
}

// Decode sets the variables that transcode lists. They keep no reference to data. After an error they must not be used.
func Decode(data []byte, transcode func(*Codec)) error {
	c := Codec{data: data, reads: true}
	transcode(&c)
	if c.malformed {
		return errors.New("the state is malformed")
	}
	return nil
}

// Require makes Decode fail unless a condition holds for the values decoded so far.
func (c *Codec) Require(condition bool) {
	if c.reads && !condition {
		c.malformed = true
		c.data = nil
	}
}

// Number transcodes a number or an enum from 0 to limit.
func Number[T ~uint8 | ~uint32 | ~uint64 | ~int | ~int64](c *Codec, number *T, limit T) {
	if !c.reads {
		c.data = binary.AppendUvarint(c.data, uint64(*number))
		return
	}
	value, size := binary.Uvarint(c.data)
	if c.Require(size > 0 && value <= uint64(limit)); c.malformed {
		*number = 0
		return
	}
	*number = T(value)
	c.data = c.data[size:]
}

// Int transcodes numbers that are not negative.
func (c *Codec) Int(numbers ...*int) {
	for _, number := range numbers {
		Number(c, number, maxInt)
	}
}

// Bool transcodes flags.
func (c *Codec) Bool(flags ...*bool) {
	for _, flag := range flags {
		var number uint8
		if *flag {
			number = 1
		}
		if Number(c, &number, 1); c.reads {
			*flag = number == 1
		}
	}
}

// Bytes transcodes byte slices. It reads an empty one as nil.
func (c *Codec) Bytes(slices ...*[]byte) {
	for _, slice := range slices {
		size := c.length(len(*slice))
		switch {
		case !c.reads:
			c.data = append(c.data, *slice...)
		case size == 0:
			*slice = nil
		default:
			*slice = bytes.Clone(c.data[:size])
			c.data = c.data[size:]
		}
	}
}

// Rest transcodes all bytes after the last field. It reads nil if there are none.
func (c *Codec) Rest(rest *[]byte) {
	if !c.reads {
		c.data = append(c.data, *rest...)
		return
	}
	*rest, c.data = append([]byte(nil), c.data...), nil
}

// String transcodes a string.
func String[T ~string](c *Codec, text *T) {
	data := []byte(*text)
	if c.Bytes(&data); c.reads {
		*text = T(data)
	}
}

// List transcodes a slice. item must transcode at least one variable.
func List[T any](c *Codec, list *[]T, item func(*T)) {
	count := c.length(len(*list))
	if c.reads {
		*list = nil
	}
	for i := 0; i < count && !c.malformed; i++ {
		if c.reads {
			*list = append(*list, *new(T))
		}
		item(&(*list)[i])
	}
}

// length transcodes the length of something whose items take at least one byte each.
func (c *Codec) length(n int) int {
	c.Int(&n)
	if c.Require(n <= len(c.data)); c.malformed {
		return 0
	}
	return n
}
