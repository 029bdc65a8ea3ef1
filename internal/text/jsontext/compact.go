package jsontext

import (
	"math/bits"
	"strings"
)

// Compact returns a JSON text without the white space around its tokens. A text that has none is not copied. ok is false if the
// text is invalid, or has more than maxDepth levels of lists and objects.
//
// Compact accepts the same texts as encoding/json, so it doesn't check UTF-8. It is much faster, because it reads strings eight
// bytes at a time. Callers use encoding/json only to describe an error.
func Compact(text string, maxDepth int) (compact string, ok bool) {
	s := scanner{text: text}
	if !s.value(maxDepth) || s.next() != 0 || s.at < len(text) {
		return "", false
	}
	if s.copiedEnd == 0 {
		return text, true
	}
	s.out.WriteString(text[s.copiedEnd:])
	return s.out.String(), true
}

// scanner checks a text. Its methods begin at the position at, move it past their token, and report whether the token is valid.
type scanner struct {
	text string
	at   int
	// out has text[:copiedEnd] without white space. Both stay zero until the first white space.
	out       strings.Builder
	copiedEnd int
}

// peek returns the byte at the position, or 0 at the end of the text.
func (s *scanner) peek() byte {
	if s.at < len(s.text) {
		return s.text[s.at]
	}
	return 0
}

// next is like peek, but first drops white space.
func (s *scanner) next() byte {
	c, start := s.peek(), s.at
	for ; c == ' ' || c == '\n' || c == '\t' || c == '\r'; c = s.peek() {
		s.at++
	}
	if s.at > start {
		if s.copiedEnd == 0 {
			s.out.Grow(len(s.text))
		}
		s.out.WriteString(s.text[s.copiedEnd:start])
		s.copiedEnd = s.at
	}
	return c
}

// punctuation reads the next token if it is c.
func (s *scanner) punctuation(c byte) bool { return s.next() == c && s.either(c, c) }

// either reads one byte if it is a or b.
func (s *scanner) either(a, b byte) bool {
	if c := s.peek(); c != a && c != b {
		return false
	}
	s.at++
	return true
}

// value reads a value with up to maxDepth levels.
func (s *scanner) value(maxDepth int) bool {
	switch s.next() {
	case '"':
		return s.quoted()
	case '[':
		return maxDepth > 0 && s.elements(']', maxDepth-1)
	case '{':
		return maxDepth > 0 && s.elements('}', maxDepth-1)
	case 't':
		return s.word("true")
	case 'f':
		return s.word("false")
	case 'n':
		return s.word("null")
	}
	return s.number()
}

// elements reads a list or an object, which ends with the byte closing.
func (s *scanner) elements(closing byte, maxDepth int) bool {
	s.at++
	if s.punctuation(closing) {
		return true
	}
	for {
		if closing == '}' && (s.next() != '"' || !s.quoted() || !s.punctuation(':')) {
			return false
		}
		if !s.value(maxDepth) {
			return false
		}
		if !s.punctuation(',') {
			return s.punctuation(closing)
		}
	}
}

func (s *scanner) word(word string) bool {
	ok := strings.HasPrefix(s.text[s.at:], word)
	s.at += len(word)
	return ok
}

func (s *scanner) number() bool {
	s.either('-', '-')
	if !s.either('0', '0') && !s.digits() {
		return false
	}
	if s.either('.', '.') && !s.digits() {
		return false
	}
	if s.either('e', 'E') {
		s.either('+', '-')
		return s.digits()
	}
	return true
}

func (s *scanner) digits() bool {
	start := s.at
	for '0' <= s.peek() && s.peek() <= '9' {
		s.at++
	}
	return s.at > start
}

// quoted reads a string.
func (s *scanner) quoted() bool {
	s.at++
	for {
		s.at += plainLength(s.text[s.at:])
		if s.either('"', '"') {
			return true
		}
		if !s.either('\\', '\\') || !s.escaped() {
			return false
		}
	}
}

// escaped reads the rest of an escape, after its backslash.
func (s *scanner) escaped() bool {
	const hexDigits = 4
	allowed, length := `"\/bfnrt`, 1
	if s.either('u', 'u') {
		allowed, length = "0123456789abcdefABCDEF", hexDigits
	}
	for range length {
		if strings.IndexByte(allowed, s.peek()) < 0 {
			return false
		}
		s.at++
	}
	return true
}

// plainLength returns the number of bytes before the first quote, backslash or control character.
func plainLength(text string) int {
	const ones, highBits = 0x0101010101010101, 0x8080808080808080
	rest := text
	for ; len(rest) >= 8; rest = rest[8:] {
		w := uint64(rest[0]) | uint64(rest[1])<<8 | uint64(rest[2])<<16 | uint64(rest[3])<<24 |
			uint64(rest[4])<<32 | uint64(rest[5])<<40 | uint64(rest[6])<<48 | uint64(rest[7])<<56
		// Subtracting n from an ASCII byte sets its high bit if the byte is below n. The borrow can only mark later bytes too.
		if found := ((w - ' '*ones) | ((w ^ '"'*ones) - ones) | ((w ^ '\\'*ones) - ones)) &^ w & highBits; found != 0 {
			return len(text) - len(rest) + bits.TrailingZeros64(found)/8
		}
	}
	for rest != "" && rest[0] >= ' ' && rest[0] != '"' && rest[0] != '\\' {
		rest = rest[1:]
	}
	return len(text) - len(rest)
}
