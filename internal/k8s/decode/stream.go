package decode

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
)

// This file reads the JSON around the objects token by token. Go and the API server both refuse JSON that is nested
// more than 10,000 levels deep. An object just within that limit is stored, but exceeds it as part of a list or an event.

// List returns the items of a list. Those that cannot be decoded are placeholders.
func List[T any, P interface {
	*T
	metav1.Object
}](data []byte) ([]T, error) {
	var items []T
	_, err := EachItem(bytes.NewReader(data), func(data []byte) error {
		var item T
		if err := ObjectOrPlaceholder(data, P(&item)); err != nil {
			return err
		}
		items = append(items, item)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return items, nil
}

// EachItem calls visit with the JSON of each item of a list, and returns the list's metadata.
func EachItem(list io.Reader, visit func(item []byte) error) (metav1.ListMeta, error) {
	var meta metav1.ListMeta
	decoder := json.NewDecoder(list)
	err := eachMember(decoder, func(name string) error {
		switch name {
		case "metadata":
			return decoder.Decode(&meta)
		case "items":
			return eachElement(decoder, visit)
		default:
			return skipValue(decoder)
		}
	})
	if err != nil {
		return metav1.ListMeta{}, fmt.Errorf("decoding a list: %w", err)
	}
	return meta, nil
}

// Event reads the next event of a watch, and returns its type and the JSON of its object. The error is io.EOF if the
// watch has ended between two events.
func Event(decoder *json.Decoder) (watch.EventType, []byte, error) {
	var eventType watch.EventType
	var object json.RawMessage
	err := eachMember(decoder, func(name string) error {
		switch name {
		case "type":
			return decoder.Decode(&eventType)
		case "object":
			return decoder.Decode(&object)
		default:
			return skipValue(decoder)
		}
	})
	return eventType, object, err
}

// eachMember reads a JSON object. readValue must read the value of the member with that name.
func eachMember(decoder *json.Decoder, readValue func(name string) error) error {
	if err := expect(decoder, '{'); err != nil {
		return err
	}
	for decoder.More() {
		name, err := decoder.Token()
		if err != nil {
			return truncatedIfEOF(err)
		}
		if err := readValue(fmt.Sprint(name)); err != nil {
			return truncatedIfEOF(err)
		}
	}
	return truncatedIfEOF(expect(decoder, '}'))
}

// eachElement reads a JSON array, or null.
func eachElement(decoder *json.Decoder, visit func([]byte) error) error {
	start, err := decoder.Token()
	switch {
	case err != nil:
		return err
	case start == nil:
		return nil
	case start != json.Delim('['):
		return fmt.Errorf("found %v, want an array", start)
	}
	for decoder.More() {
		var element json.RawMessage
		if err := decoder.Decode(&element); err != nil {
			return err
		}
		if err := visit(element); err != nil {
			return err
		}
	}
	return expect(decoder, ']')
}

func expect(decoder *json.Decoder, want json.Delim) error {
	token, err := decoder.Token()
	if err != nil {
		return err
	}
	if token != want {
		return fmt.Errorf("found %v, want %v", token, want)
	}
	return nil
}

func skipValue(decoder *json.Decoder) error { return decoder.Decode(new(json.RawMessage)) }

// truncatedIfEOF distinguishes an end inside a value, which json.Decoder.Token reports as io.EOF too.
func truncatedIfEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
