#![allow(clippy::unwrap_used)]

use super::*;

const LIMITS: TableLimits = TableLimits { positions: 0, numbered_producers: 64, named_producers: 256 };

fn strict(epoch: u64, sequence: u64) -> Producer {
    Producer::numbered(7, epoch, sequence)
}

/// Judges a message, and records it if it is new.
fn write(producers: &mut Producers, producer: &Producer, span: u64, part: Option<Part>, offset: u64) -> Verdict {
    let verdict = producers.judge(producer, span, part);
    if verdict == Verdict::New {
        let transaction = part.map(|part| Transactional { producer: 7, epoch: producer.epoch, part });
        producers.record(&producer.name, Some(producer), transaction, span, Offset(offset));
    }
    verdict
}

fn begin(producers: &mut Producers, epoch: u64, number: u64) -> Result<(), Verdict> {
    if let Note::Producer { name, state } = producers.begin(strict(0, 0).name, epoch, number)? {
        producers.set(&name, state);
    }
    Ok(())
}

#[test]
fn a_repeat_gets_its_offset_and_gaps_and_old_epochs_are_refused() {
    let mut producers = Producers::default();
    for nth in 0..7 {
        assert_eq!(write(&mut producers, &strict(2, nth * 10), 10, None, nth * 100), Verdict::New);
    }
    for (producer, verdict) in [
        (strict(2, 20), Verdict::Repeated(Some(Offset(200)))),
        (strict(2, 10), Verdict::OutOfOrder),
        (strict(2, 71), Verdict::OutOfOrder),
        (strict(1, 70), Verdict::Fenced),
        (strict(3, 0), Verdict::New),
        (strict(3, 70), Verdict::OutOfOrder),
    ] {
        assert_eq!(producers.judge(&producer, 10, None), verdict, "{producer:?}");
    }
}

#[test]
fn a_batch_of_a_producer_with_gaps_has_one_sequence_number() {
    let mut producers = Producers::default();
    let lenient = |sequence| Producer { allows_gaps: true, ..strict(0, sequence) };
    for (sequence, offset) in [(5, 0), (6, 10), (u64::MAX, 20)] {
        assert_eq!(write(&mut producers, &lenient(sequence), 10, None, offset), Verdict::New);
    }
    assert_eq!(producers.judge(&lenient(6), 10, None), Verdict::Repeated(Some(Offset(10))));
    assert_eq!(producers.judge(&lenient(7), 10, None), Verdict::Repeated(None));
}

#[test]
fn sequence_numbers_without_gaps_wrap_around() {
    let mut producers = Producers::default();
    assert_eq!(write(&mut producers, &strict(0, WRAP - 4), 10, None, 0), Verdict::New);
    assert_eq!(write(&mut producers, &strict(0, 6), 10, None, 50), Verdict::New);
    assert_eq!(producers.judge(&strict(0, WRAP - 4), 10, None), Verdict::Repeated(Some(Offset(0))));
    assert_eq!(producers.judge(&strict(0, 6), 10, None), Verdict::Repeated(Some(Offset(50))));
    assert_eq!(producers.judge(&strict(0, 17), 10, None), Verdict::OutOfOrder);
}

#[test]
fn late_batches_and_markers_do_not_reach_the_next_transaction() {
    let mut producers = Producers::default();
    let data = Some(Part::Data);
    let abort = Some(Part::Abort);
    assert_eq!(write(&mut producers, &strict(0, 0), 1, data, 0), Verdict::NoTransaction);
    assert_eq!(
        [1, 1, 2].map(|number| begin(&mut producers, 0, number).err()),
        [None, Some(Verdict::Repeated(None)), Some(Verdict::OutOfOrder)]
    );
    assert_eq!(
        (write(&mut producers, &strict(0, 0), 1, data, 3), producers.first_unstable()),
        (Verdict::New, Some(Offset(3)))
    );
    assert_eq!((write(&mut producers, &strict(0, 1), 1, abort, 4), producers.first_unstable()), (Verdict::New, None));
    assert_eq!(write(&mut producers, &strict(0, 1), 1, data, 5), Verdict::NoTransaction);
    assert_eq!(write(&mut producers, &strict(0, 0), 1, data, 5), Verdict::Repeated(Some(Offset(3))));
    assert_eq!([1, 2].map(|number| begin(&mut producers, 0, number)), [Err(Verdict::Fenced), Ok(())]);
    assert_eq!(write(&mut producers, &strict(0, 1), 1, abort, 5), Verdict::Repeated(None));
    assert_eq!(write(&mut producers, &strict(1, 2), 1, abort, 5), Verdict::New);
    assert_eq!((begin(&mut producers, 0, 3), producers.open_transactions()), (Err(Verdict::Fenced), 0));
}

#[test]
fn the_least_recently_active_producers_without_a_transaction_are_evicted() {
    let mut producers = Producers::default();
    begin(&mut producers, 0, 1).unwrap();
    let named = |nth: u64| Producer::numbered(100 + nth, 0, 0);
    for nth in 1..=LIMITS.numbered_producers as u64 {
        assert!(producers.evict(LIMITS).is_empty());
        write(&mut producers, &named(nth), 1, None, nth);
    }
    let evicted: Vec<Bytes> = (1..=LIMITS.numbered_producers as u64 / 16 + 1).map(|nth| named(nth).name).collect();
    assert_eq!(producers.evict(LIMITS), evicted);
}

#[test]
fn numbered_producers_never_replace_a_named_one() {
    let mut producers = Producers::default();
    let named = |nth: usize| Producer { name: format!("publisher-{nth}").into(), ..Producer::numbered(0, 0, 0) };
    write(&mut producers, &named(0), 1, None, 0);
    for nth in 1..=2 * LIMITS.numbered_producers as u64 {
        write(&mut producers, &Producer::numbered(nth, 0, 0), 1, None, nth);
        producers.evict(LIMITS);
    }
    for nth in 1..LIMITS.named_producers {
        write(&mut producers, &named(nth), 1, None, (1 << 20) + nth as u64);
        assert!(producers.evict(LIMITS).is_empty());
    }
    assert!(producers.get(&named(0).name).is_some());
    write(&mut producers, &named(LIMITS.named_producers), 1, None, 1 << 21);
    assert_eq!(producers.evict(LIMITS).first(), Some(&named(0).name));
}
