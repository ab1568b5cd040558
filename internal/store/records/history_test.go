package records_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func midnight() time.Time { return time.Date(2030, time.March, 1, 0, 0, 0, 0, time.UTC) }

// saveAt changes r as the commit of a save does.
func saveAt(r *records.Record, at time.Time) records.Checkpoint {
	r.AddCheckpoint(records.Checkpoint{Root: pack.Sum(fmt.Append(nil, r.Number)), SavedAt: at})
	r.Number++
	return r.Newest()
}

// savedEvery returns a record after that many saves, the first of them at midnight.
func savedEvery(interval time.Duration, saves int, keep records.Keep) records.Record {
	r := records.Record{Keep: keep}
	for i := range saves {
		saveAt(&r, midnight().Add(time.Duration(i)*interval))
	}
	return r
}

func numbersOf(checkpoints []records.Checkpoint) (numbers []int64) {
	for _, c := range checkpoints {
		numbers = append(numbers, c.Number)
	}
	return numbers
}

func wantNumbers(t *testing.T, checkpoints []records.Checkpoint, want ...int64) {
	t.Helper()
	if got := numbersOf(checkpoints); !slices.Equal(got, want) {
		t.Fatalf("the checkpoints are %v, not %v", got, want)
	}
}

func TestTheLastCheckpointsAreKeptAndTheNewestOfEachHourAndDay(t *testing.T) {
	t.Parallel()
	// A day has 72 saves, so the last one is at 02:00 on the fifth day.
	r := savedEvery(20*time.Minute, 295, records.Keep{Last: 2, Hourly: 4, Daily: 3})
	wantNumbers(t, r.Checkpoints, 216, 288, 291, 294, 295)

	r = savedEvery(time.Minute, 10*24*60, records.Keep{})
	// The last 100 include the newest of two hours, and the hourly ones that of one day.
	if len(r.Checkpoints) != 100+22+6 || r.Checkpoints[0].SavedAt != midnight().Add(4*24*time.Hour-time.Minute) {
		t.Errorf("the defaults keep %v", numbersOf(r.Checkpoints))
	}
}

func TestTheRecentCheckpointsAreWorthMostAndThenTheDailyAndHourlyOnes(t *testing.T) {
	t.Parallel()
	r := savedEvery(20*time.Minute, 72+18, records.Keep{Last: 14, Hourly: 6, Daily: 2})
	wantNumbers(t, r.WorthKeeping(), 90, 89, 88, 87, 86, 85, 84, 83, 82, 81, 72, 78, 75, 80, 79, 77)
}

func saveAutomatically(r *records.Record, at time.Time) records.Checkpoint {
	r.AddCheckpoint(records.Checkpoint{Root: pack.Sum(fmt.Append(nil, r.Number)), SavedAt: at, Automatic: true})
	r.Number++
	return r.Newest()
}

func TestAutomaticCheckpointsNeverDisplaceRequestedOnes(t *testing.T) {
	t.Parallel()
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		r := records.Record{Keep: records.Keep{Last: 2 + random.IntN(60), Hourly: random.IntN(5), Daily: random.IntN(3)}}
		var requested []int64
		share := random.Float64()
		for i := range 300 {
			at := midnight().Add(time.Duration(i) * 7 * time.Minute)
			if random.Float64() < share {
				requested = append(requested, saveAt(&r, at).Number)
			} else if newest := saveAutomatically(&r, at); random.IntN(10) == 0 {
				check(t, r.MarkRequested(""))
				requested = append(requested, newest.Number)
			}
		}
		for _, number := range requested[max(0, len(requested)-r.Keep.Last+1):] {
			if c, err := r.Find(number, pack.Digest{}); err != nil || c.Automatic {
				t.Fatalf("seed %d: the requested checkpoint %d is %+v, %v", seed, number, c, err)
			}
		}
		byValue := r.WorthKeeping()
		firstAutomatic := slices.IndexFunc(byValue[1:], func(c records.Checkpoint) bool { return c.Automatic })
		isRequested := func(c records.Checkpoint) bool { return !c.Automatic }
		if byValue[0] != r.Newest() || firstAutomatic >= 0 && slices.ContainsFunc(byValue[1+firstAutomatic:], isRequested) {
			t.Fatalf("seed %d: the order is %+v", seed, byValue)
		}
		if count := len(byValue); count < r.Keep.Last || count > r.Keep.Last+r.Keep.Hourly+r.Keep.Daily {
			t.Fatalf("seed %d: %+v keeps %d checkpoints", seed, r.Keep, count)
		}
	}
}

func TestAfterDamageTheNewestCheckpointsAreWorthMostWhoeverSavedThem(t *testing.T) {
	t.Parallel()
	r := savedEvery(time.Second, 2, records.Keep{})
	for range 3 {
		saveAutomatically(&r, midnight())
	}
	wantNumbers(t, r.WorthKeeping(), 5, 2, 1, 4, 3)
	r.Damage.FoundAt = midnight()
	wantNumbers(t, r.WorthKeeping(), 5, 4, 3, 2, 1)
}

func TestAPauseThinsNothing(t *testing.T) {
	t.Parallel()
	r := savedEvery(24*time.Hour, 3, records.Keep{Last: 1, Daily: 4})
	saveAt(&r, midnight().AddDate(1, 0, 0))
	wantNumbers(t, r.Checkpoints, 1, 2, 3, 4)
}

func TestACheckpointFromAWrongClockTakesOnePlaceAndLosesItInTurn(t *testing.T) {
	t.Parallel()
	for name, wrong := range map[string]time.Time{"future": midnight().AddDate(500, 0, 0), "past": time.Unix(0, 0), "none": {}} {
		t.Run(name, func(t *testing.T) {
			r := savedEvery(time.Hour, 4, records.Keep{Last: 1, Hourly: 4})
			saveAt(&r, wrong)
			wantNumbers(t, r.Checkpoints, 2, 3, 4, 5)
			for minute := range 3 {
				saveAt(&r, midnight().Add(3*time.Hour+time.Duration(minute)*time.Minute))
			}
			wantNumbers(t, r.Checkpoints, 2, 3, 5, 8)
			for hour := range 3 {
				saveAt(&r, midnight().Add(time.Duration(4+hour)*time.Hour))
			}
			wantNumbers(t, r.Checkpoints, 8, 9, 10, 11)
		})
	}
}

func TestNodesWhoseClocksDifferDoNotUseUpTheHours(t *testing.T) {
	t.Parallel()
	r := savedEvery(time.Hour, 3, records.Keep{Last: 1, Hourly: 5})
	for turn := range 20 {
		saveAt(&r, midnight().Add(time.Duration(3+turn%2)*time.Hour))
	}
	wantNumbers(t, r.Checkpoints, 1, 2, 3, 22, 23)
}

func TestALoweredOrInvalidKeepAppliesAtTheNextCheckpoint(t *testing.T) {
	t.Parallel()
	r := savedEvery(time.Hour, 400, records.Keep{Last: 1 << 30, Hourly: 1 << 30, Daily: -1})
	if len(r.Checkpoints) != records.MaxKeepLast {
		t.Errorf("there are %d checkpoints", len(r.Checkpoints))
	}
	r.Keep = records.Keep{Last: -1}
	saveAt(&r, midnight())
	wantNumbers(t, r.Checkpoints, 401)
}

func TestACheckpointThatIsNotKeptNamesTheNearestOnes(t *testing.T) {
	t.Parallel()
	r := savedEvery(20*time.Minute, 7, records.Keep{Last: 1, Hourly: 3})
	for _, c := range []struct {
		number int64
		root   pack.Digest
		want   string
	}{
		{number: 4, want: "the checkpoint 4 is not kept: the nearest are 3 (saved at 2030-03-01T00:40:00Z) and 6 (saved at 2030-03-01T01:40:00Z)"},
		{number: 0, want: "the checkpoint 0 is not kept: the nearest is 3 (saved at 2030-03-01T00:40:00Z)"},
		{number: 8, want: "the checkpoint 8 is not kept: the nearest is 7 (saved at 2030-03-01T02:00:00Z)"},
		{number: 7, root: r.Checkpoints[0].Root, want: "the checkpoint 7 has another digest, as after a purge or a restored backup: " +
			"the nearest is 6 (saved at 2030-03-01T01:40:00Z)"},
	} {
		if _, err := r.Find(c.number, c.root); !errors.Is(err, records.ErrNoCheckpoint) || err.Error() != c.want {
			t.Errorf("looking for %d returned %v", c.number, err)
		}
	}
	if found, err := r.Find(7, r.Newest().Root); err != nil || found != r.Newest() {
		t.Errorf("looking for the newest returned %v, %v", found, err)
	}
}

func TestARewindCanBeUndoneForAHundredRequestedSavesWhateverIsKept(t *testing.T) {
	t.Parallel()
	r := savedEvery(time.Second, 3, records.Keep{})
	target := r.Checkpoints[0]
	r.Keep = records.Keep{Last: 1}
	check(t, r.RequestRewind(1, target.Number, target.Root))
	present := saveAt(&r, midnight())
	wantNumbers(t, r.Checkpoints, 1, 4)

	check(t, r.CompleteRewind(1))
	r.Number++
	newest := r.Newest()
	isRewound := newest.Root == target.Root && newest.RewoundTo == target.Number && r.Rewind.Checkpoint == newest
	if !isRewound || !r.Rewind.HasSucceeded() || r.Rewind.Previous != present {
		t.Fatalf("after the rewind, the record is %+v", r)
	}
	check(t, r.FailRewind(2, "Busy", "a later request fails"))
	for range 99 {
		saveAutomatically(&r, midnight())
		saveAt(&r, midnight())
	}
	wantNumbers(t, r.Checkpoints, 4, 203)
	saveAt(&r, midnight())
	wantNumbers(t, r.Checkpoints, 204)
}

func TestARequestEndsOnceAndIsNeverRepeated(t *testing.T) {
	t.Parallel()
	type kind struct {
		request  func(r *records.Record, request, checkpoint int64, root pack.Digest) error
		complete func(*records.Record, int64) error
		fail     func(r *records.Record, request int64, reason, message string) error
		result   func(records.Record) records.Result
	}
	for name, k := range map[string]kind{
		"rewind": {
			(*records.Record).RequestRewind, (*records.Record).CompleteRewind, (*records.Record).FailRewind,
			func(r records.Record) records.Result { return r.Rewind.Result },
		},
		"drop": {
			(*records.Record).RequestDrop, (*records.Record).CompleteDrop, (*records.Record).FailDrop,
			func(r records.Record) records.Result { return r.Drop.Result },
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := savedEvery(time.Second, 3, records.Keep{})
			wantEnded := func(request int64, reason string) {
				t.Helper()
				for _, n := range []int64{request, request - 1} {
					for _, err := range []error{k.request(&r, n, 2, pack.Digest{}), k.complete(&r, n), k.fail(&r, n, "Late", "")} {
						if !errors.Is(err, records.ErrUnchanged) {
							t.Fatalf("after the end of %d, a change of %d returned %v", request, n, err)
						}
					}
				}
				if got := k.result(r); got.Pending || got.Request != request || got.Reason != reason {
					t.Fatalf("the result is %+v", got)
				}
			}
			check(t, k.request(&r, 2, 99, pack.Digest{}))
			wantEnded(2, records.ReasonNotFound)
			check(t, k.request(&r, 3, 2, r.Newest().Root))
			wantEnded(3, records.ReasonNotFound)
			check(t, k.fail(&r, 4, "Denied", strings.Repeat("é", 5000)))
			wantEnded(4, "Denied")
			check(t, k.request(&r, 5, 2, pack.Digest{}))
			check(t, k.fail(&r, 5, "Canceled", ""))
			wantEnded(5, "Canceled")
			wantNumbers(t, r.Checkpoints, 1, 2, 3)

			check(t, k.request(&r, 6, 1, pack.Digest{}))
			check(t, k.request(&r, 7, 2, pack.Digest{}))
			if err := k.complete(&r, 6); !errors.Is(err, records.ErrUnchanged) {
				t.Fatalf("completing a replaced request returned %v", err)
			}
			check(t, k.complete(&r, 7))
			wantEnded(7, "")
		})
	}
}
