// Package decode decodes custom resources from JSON one at a time, so that one object cannot hide the others.
//
// The API server stores values that Go's types cannot hold, such as 2147483648 in an int32, or a timestamp with a
// lowercase "t". client-go then fails a whole list or watch. Here such an object becomes a placeholder instead: it
// still exists, but asks for nothing (docs/design/tenancy.md#the-cache).
package decode

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kubejson "k8s.io/apimachinery/pkg/util/json"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Annotation has the text of the [Error] of a placeholder. The key has a space, so the API server stores it on no
// object: a tenant cannot forge it, and a placeholder cannot be written over the real object.
const Annotation = "decoding error"

// maxCauseLength limits the cause in an error's text, in characters. It may quote a long value.
const maxCauseLength = 300

// Error describes an object that cannot be decoded.
type Error struct {
	Kind, Name string
	Cause      error
}

// Error names the object, the cause and the remedy.
func (e *Error) Error() string {
	return fmt.Sprintf("the %s %s cannot be decoded (%.*s): correct the value with `kubectl edit`; one in the status needs a cluster admin, and --subresource=status",
		e.Kind, e.Name, maxCauseLength, e.Cause.Error())
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

// Problem returns why an object is a placeholder, or "" if it is complete.
func Problem(o metav1.Object) string { return o.GetAnnotations()[Annotation] }

// Object decodes one object into o, which must be a pointer.
//
// If the error is an [*Error], o is the object's placeholder. That has the metadata without managedFields, the
// [v1alpha1.Access] of the spec, so that it counts against its user's limits, and status.conditions if they can be
// decoded. Any other error means that data is not a Kubernetes object.
func Object(data []byte, o metav1.Object) error {
	cause := unmarshal(data, o)
	if cause == nil {
		return nil
	}
	placeholder, err := placeholderOf(data)
	if err != nil {
		return fmt.Errorf("decoding the metadata of an object: %w", err)
	}
	undecodable := &Error{Kind: placeholder.Kind, Name: placeholder.Name, Cause: cause}
	metav1.SetMetaDataAnnotation(&placeholder.ObjectMeta, Annotation, undecodable.Error())
	text, err := json.Marshal(placeholder)
	if err != nil {
		return fmt.Errorf("encoding the placeholder of the %s %s: %w", placeholder.Kind, placeholder.Name, err)
	}
	if err := replace(text, o); err != nil {
		return fmt.Errorf("decoding the placeholder of the %s %s: %w", placeholder.Kind, placeholder.Name, err)
	}
	return undecodable
}

// ObjectOrPlaceholder decodes one object into o. An object with undecodable values becomes a placeholder, without an
// error.
func ObjectOrPlaceholder(data []byte, o metav1.Object) error {
	err := Object(data, o)
	if _, isPlaceholder := errors.AsType[*Error](err); isPlaceholder {
		return nil
	}
	return err
}

// longExponent matches the end of a quantity such as "1e-12000000", and some harmless text.
var longExponent = regexp.MustCompile(`[0-9.][eE][+-]?[0-9]{3,}[^-\w]`)

// unmarshal overwrites o with the decoded data. It refuses a quantity with a long exponent, whose parsing can take
// hours.
//
// Only the Go type knows which strings are quantities. So a first attempt decodes a copy in which the letter of each
// such exponent is "f". That is still a valid string, but no longer a valid quantity.
func unmarshal(data []byte, o metav1.Object) error {
	if longExponent.Match(data) {
		withoutExponents := longExponent.ReplaceAllFunc(data, func(match []byte) []byte {
			changed := bytes.Clone(match)
			changed[1] = 'f'
			return changed
		})
		if err := replace(withoutExponents, o); err != nil {
			return err
		}
	}
	return replace(data, o)
}

// replace decodes data into o, and keeps nothing of what o had before.
func replace(data []byte, o metav1.Object) error {
	reflect.ValueOf(o).Elem().SetZero()
	return kubejson.Unmarshal(data, o)
}

// placeholder has the fields that remain of an object that cannot be decoded.
type placeholder struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`

	Spec   v1alpha1.Access `json:"spec"`
	Status conditions      `json:"status"`
}

type conditions struct {
	Conditions []metav1.Condition `json:"conditions,omitempty"`
}

func placeholderOf(data []byte) (placeholder, error) {
	var parts struct {
		metav1.TypeMeta `json:",inline"`

		Metadata struct {
			metav1.ObjectMeta `json:",inline"`

			// This field hides that of ObjectMeta, which has the only timestamps that a client can choose.
			ManagedFields json.RawMessage `json:"managedFields"`
		} `json:"metadata"`
		Spec   json.RawMessage `json:"spec"`
		Status json.RawMessage `json:"status"`
	}
	if err := kubejson.Unmarshal(data, &parts); err != nil {
		return placeholder{}, err
	}
	return placeholder{
		TypeMeta:   parts.TypeMeta,
		ObjectMeta: parts.Metadata.ObjectMeta,
		Spec:       valueOrZero[v1alpha1.Access](parts.Spec),
		Status:     valueOrZero[conditions](parts.Status),
	}, nil
}

// valueOrZero returns the zero value if data is empty or cannot be decoded.
func valueOrZero[T any](data []byte) T {
	var value, zero T
	if err := kubejson.Unmarshal(data, &value); err != nil {
		return zero
	}
	return value
}
