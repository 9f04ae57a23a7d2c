//! Hints for errors about image archives.

use kayak_engine::operations::images::Unusable;

/// Says what to do about images that `load` refuses.
pub fn remedy(reason: &Unusable) -> String {
    match reason {
        Unusable::Reserved(_) => {
            "rename the image, for example with `docker tag`, and save it again; `kayak bundle import` imports a bundle".into()
        }
        Unusable::Name(_) => "before its tag, a name has lower-case letters, digits and `._-/`".into(),
        Unusable::Nameless => "give it one with `--name`, such as `--name example/web:1`".into(),
        Unusable::Platform { .. } => "pull or build the image with `--platform`, and save it again".into(),
        Unusable::Compression(program) => format!("run `{program} -dc FILE | kayak image load /dev/stdin`"),
        Unusable::TooLarge(_) => "save fewer images in one archive, or use a registry".into(),
        Unusable::NoIndex | Unusable::Malformed(_) => "write the archive with `docker save` or `podman save`".into(),
    }
}
