//! A volume belongs to one cluster, and a lockspace to one volume.
