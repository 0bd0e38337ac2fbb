package testkit

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// TextEncodings are the ways in which editors and shells save a text.
var TextEncodings = map[string]func(text string) []byte{
	"UTF-8":           func(text string) []byte { return []byte(text) },
	"byte order mark": func(text string) []byte { return []byte("\uFEFF" + text) },
	"CRLF":            func(text string) []byte { return []byte(withCRLF(text)) },
	"UTF-16LE":        func(text string) []byte { return encodeUTF16(withCRLF(text), binary.LittleEndian) },
	"UTF-16BE":        func(text string) []byte { return encodeUTF16(text, binary.BigEndian) },
}

func withCRLF(text string) string { return strings.ReplaceAll(text, "\n", "\r\n") }

func encodeUTF16(text string, order binary.AppendByteOrder) (encoded []byte) {
	for _, unit := range utf16.Encode([]rune("\uFEFF" + text)) {
		encoded = order.AppendUint16(encoded, unit)
	}
	return encoded
}
