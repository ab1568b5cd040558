package table

// runLength is how many consecutive numbers get their values together.
const runLength = 64

// Dense has a value for each number, which is zero until it is set. It is smaller and faster than a Map if the numbers
// come in runs, as those of inodes do. V must contain no pointer. It is not safe for concurrent use.
type Dense[V any] struct {
	space Space
	// starts has the index in values of each run that has a value.
	starts *Map[uint64, int]
	values *Array[V]
	// lastRun is the run that was found last plus one, and lastStart is its start.
	lastRun   uint64
	lastStart int
}

// NewDense returns a table of zero values.
func NewDense[V any](s Space) *Dense[V] {
	return &Dense[V]{space: s, starts: NewMap[uint64, int](s), values: NewArray[V](s, 0)}
}

func (d *Dense[V]) find(run uint64) (start int, isKnown bool) {
	if d.lastRun == run+1 {
		return d.lastStart, true
	}
	if start, isKnown = d.starts.Get(run); isKnown {
		d.lastRun, d.lastStart = run+1, start
	}
	return start, isKnown
}

// Get returns the value of a number.
func (d *Dense[V]) Get(number uint64) (value V) {
	if start, isKnown := d.find(number / runLength); isKnown {
		value = d.values.Get(start + int(number%runLength))
	}
	return value
}

// Set replaces the value of a number.
func (d *Dense[V]) Set(number uint64, value V) {
	start, isKnown := d.find(number / runLength)
	if !isKnown {
		start = d.starts.Len() * runLength
		d.starts.Set(number/runLength, start)
	}
	if start == d.values.Len() {
		d.grow()
	}
	d.values.Set(start+int(number%runLength), value)
}

func (d *Dense[V]) grow() {
	old := d.values
	d.values = NewArray[V](d.space, max(2*old.Len(), runLength))
	for i := range old.Len() {
		d.values.Set(i, old.Get(i))
	}
}
