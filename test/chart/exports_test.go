package chart

import "testing"

// exportAuthors checks that a MountExport proves who asks, and that others cannot redirect or keep it.
func exportAuthors(t *testing.T, o collection) {
	ada := member("ada")
	verdict(t, o.tryCreate(t, member("cy"), o.spec("", "cy", nil)), "") // who has no Pod
	verdict(t, o.tryCreate(t, ada, o.spec("", "bob", nil)), falseAuthor)
	verdict(t, o.tryCreate(t, ada, o.spec("", "", fields{"user": "bob"})), needsAuthor)
	verdict(t, o.tryCreate(t, user{name: "ada"}, o.spec("", "ada", nil)), mayNotUse)
	verdict(t, o.tryCreate(t, user{name: "hub"}, o.spec("", "ada", nil)), falseAuthor)
	o.add(t, ada, "adas", o.spec("", "ada", nil))
	o.add(t, user{name: "hub"}, "hubs", o.spec("", "", fields{"policy": "hub", "user": "ada"}))
	ownership(t, o)
}
