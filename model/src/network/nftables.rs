//! The names of PVC's tables in nftables: one table in each of these families. All other tables belong to others.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Packets that are routed through the host or addressed to it.
    Inet,
    /// Frames that guests' NICs send.
    Bridge,
    /// IPv4 packets that are copied.
    Ip,
}

impl Family {
    pub const ALL: [Family; 3] = [Family::Inet, Family::Bridge, Family::Ip];

    pub fn as_str(self) -> &'static str {
        match self {
            Family::Inet => "inet",
            Family::Bridge => "bridge",
            Family::Ip => "ip",
        }
    }

    /// The name of PVC's table. An administrator may have a table `ip pvc`.
    pub fn table(self) -> &'static str {
        match self {
            Family::Inet | Family::Bridge => "pvc",
            Family::Ip => "pvc-ways",
        }
    }

    /// As nft's commands name the table: `inet pvc`.
    pub fn qualified_table(self) -> String {
        format!("{} {}", self.as_str(), self.table())
    }

    /// The script that removes the table, whether it exists or not.
    pub fn removal(self) -> String {
        let table = self.qualified_table();
        format!("add table {table}\ndelete table {table}\n")
    }
}
