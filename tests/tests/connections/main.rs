//! The programs' connections, with real processes: certificates, rights, wrong ports, open files, addresses, health.

mod certificates;
mod files;
mod health;
mod looking;
mod plain_link;
mod rights;
mod rights_table;
mod site;
mod wrong_ports;
mod zones;
