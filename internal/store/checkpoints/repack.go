package checkpoints

import (
	"cmp"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// candidate is a pack, and how much of it is used.
type candidate struct {
	pack.Pack
	used pack.Usage
	// isChosen is true if it is to be rewritten.
	isChosen bool
}

func (c candidate) unusedBytes() int64 { return c.Size - c.used.Bytes }

func (c candidate) unusedShare() float64 { return float64(c.unusedBytes()) / float64(max(c.Size, 1)) }

// planRepack returns the packs that are to be rewritten, in steps whose used chunks fit into one pack. Afterwards all
// packs have at most maxBytes, or no unused chunk.
func planRepack(packs []pack.Pack, used *pack.Set, maxBytes, packSize int64) [][]pack.Pack {
	candidates := make([]candidate, len(packs))
	for i, p := range packs {
		candidates[i] = candidate{Pack: p, used: used.Usage(p.Name)}
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(b.unusedShare(), a.unusedShare()) })
	chooseWasteful(candidates, pack.TotalSize(packs)-maxBytes)
	// The cheapest steps come first, because they make room for the others on a full volume.
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.used.Bytes, b.used.Bytes) })
	chooseSmall(candidates, packSize)
	return inSteps(candidates, packSize)
}

// chooseWasteful chooses the packs that are damaged or mostly unused, and as many others as free the excess bytes.
func chooseWasteful(mostUnusedFirst []candidate, excess int64) {
	for i := range mostUnusedFirst {
		c := &mostUnusedFirst[i]
		isMostlyUnused := 2*c.used.Bytes < c.Size || 2*c.used.Chunks < c.Chunks
		freesExcess := excess > 0 && c.unusedBytes() > 0
		if c.Damaged || isMostlyUnused || freesExcess {
			c.isChosen = true
			excess -= c.unusedBytes()
		}
	}
}

// chooseSmall chooses the small packs that are merged. One stays if it is larger than all smaller ones together. So few
// remain, and a chunk is rewritten only when its pack at least doubles.
func chooseSmall(smallestFirst []candidate, packSize int64) {
	var small []*candidate
	var smallerBytes int64
	merged := 0
	for i := range smallestFirst {
		c := &smallestFirst[i]
		if isSmall := c.used.Bytes < packSize/2 && c.used.Chunks < pack.MaxPackChunks/2; !isSmall {
			continue
		}
		small = append(small, c)
		if c.used.Bytes <= smallerBytes {
			merged = len(small)
		}
		smallerBytes += c.used.Bytes
	}
	for _, c := range small[:merged] {
		c.isChosen = true
	}
}

func inSteps(candidates []candidate, packSize int64) (steps [][]pack.Pack) {
	var last pack.Usage
	for _, c := range candidates {
		if !c.isChosen {
			continue
		}
		fits := last.Bytes+c.used.Bytes <= packSize && last.Chunks+c.used.Chunks <= pack.MaxPackChunks
		if len(steps) == 0 || !fits {
			steps = append(steps, nil)
			last = pack.Usage{}
		}
		steps[len(steps)-1] = append(steps[len(steps)-1], c.Pack)
		last.Bytes += c.used.Bytes
		last.Chunks += c.used.Chunks
	}
	return steps
}
