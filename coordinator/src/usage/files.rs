//! Keeps the history across restarts: one file for each day, to which each slot is appended as a line of text. Both functions block.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

use pvc_model::Timestamp;

use super::{FIGURES, FRESH_MS, Measurements, SLOT_MS, SLOTS, Slot};

fn slot_of(time: Timestamp) -> u32 {
    (time.0 / SLOT_MS) as u32
}

fn parse(line: &str) -> Option<(&str, Slot)> {
    // The last word shows that the line is whole.
    let [number, subject, ref averages @ .., "."] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let averages: Vec<f32> = averages.iter().map(|text| text.parse().ok()).collect::<Option<_>>()?;
    Some((
        subject,
        Slot { number: number.parse().ok()?, averages: <[f32; FIGURES]>::try_from(averages).ok()? },
    ))
}

impl Measurements {
    /// Appends the slots from `since` on. A slot that is written again replaces the earlier line.
    pub fn save(&self, folder: &Path, since: Timestamp, now: Timestamp) -> io::Result<()> {
        let (mut text, today) = ("\n".to_owned(), slot_of(now) / SLOTS);
        for (subject, series) in &*self.0.lock() {
            for Slot { number, averages } in series.slots.iter().filter(|slot| slot.number >= slot_of(since))
            {
                text += &format!(
                    "{number} {subject} {} .\n",
                    averages.map(|average| average.to_string()).join(" ")
                );
            }
        }
        fs::create_dir_all(folder)?;
        for file in fs::read_dir(folder)?.flatten() {
            if file.file_name().to_string_lossy().parse().is_ok_and(|day: u32| day + 1 < today || day > today)
            {
                fs::remove_file(file.path())?;
            }
        }
        File::options()
            .append(true)
            .create(true)
            .open(folder.join(today.to_string()))?
            .write_all(text.as_bytes())
    }

    /// Call it before the first measurement.
    pub fn load(&self, folder: &Path, now: Timestamp) {
        let (last, today) = (slot_of(now), slot_of(now) / SLOTS);
        let files = [today.saturating_sub(1), today]
            .into_iter()
            .filter_map(|day| File::open(folder.join(day.to_string())).ok());
        for line in files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok)) {
            let line = String::from_utf8_lossy(&line);
            let Some((subject, slot)) =
                parse(&line).filter(|(_, slot)| slot.number <= last && slot.number + SLOTS > last)
            else {
                continue;
            };
            let mut all = self.0.lock();
            let series = all.entry(subject.to_owned()).or_default();
            while series.slots.pop_back_if(|other| other.number >= slot.number).is_some() {}
            // It must not count as the present usage.
            (series.measured_ms, series.count) =
                ((u64::from(slot.number) * SLOT_MS).min(now.0.saturating_sub(FRESH_MS)), 1.0);
            series.slots.push_back(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::Usage;

    use super::*;

    #[test]
    fn the_last_day_survives_a_restart_and_a_torn_line() {
        let (folder, before, after) =
            (tempfile::tempdir().unwrap(), Measurements::default(), Measurements::default());
        let time = |slot: u32| Timestamp(u64::from(slot) * SLOT_MS + 7);
        for slot in 1..1000 {
            before.add(
                "vm/a".into(),
                time(slot),
                Usage { cpus_used: f64::from(slot) / 3.0, ..Usage::default() },
            );
            before.save(folder.path(), time(slot - 1), time(slot)).unwrap();
        }
        File::options()
            .append(true)
            .open(folder.path().join("3"))
            .unwrap()
            .write_all(b"999 vm/a 0 0 0 0 0 0 0 0 0 1")
            .unwrap();
        after.load(folder.path(), time(999));
        assert_eq!(
            (after.history("vm/a"), after.latest("", time(999))),
            (before.history("vm/a"), Vec::new())
        );
        assert_eq!(folder.path().read_dir().unwrap().count(), 2);
    }
}
